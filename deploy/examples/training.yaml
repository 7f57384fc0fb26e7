# Trains on a WebDataset with four GPU nodes. The first epoch downloads each byte once, and later
# epochs read from the cache.
apiVersion: v1
kind: Service
metadata:
  name: train
spec:
  clusterIP: None
  selector: {job-name: train}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: train
data:
  train.py: |
    import glob
    import torch
    import webdataset as wds

    if __name__ == "__main__":  # the workers import this file
        torch.distributed.init_process_group("nccl")
        shards = sorted(glob.glob("/data/*.tar"))
        dataset = wds.WebDataset(shards, shardshuffle=1000, nodesplitter=wds.split_by_node)
        dataset = dataset.decode("rgb").to_tuple("jpg", "cls").batched(64)
        loader = torch.utils.data.DataLoader(dataset, batch_size=None, num_workers=8)
        for epoch in range(10):
            for images, labels in loader:
                pass  # the model goes here
---
apiVersion: batch/v1
kind: Job
metadata:
  name: train
spec:
  completionMode: Indexed
  completions: 4
  parallelism: 4
  backoffLimit: 0
  template:
    metadata:
      labels: {job-name: train}
    spec:
      restartPolicy: Never
      subdomain: train
      # GPU nodes are usually tainted.
      tolerations:
        - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
      # One Pod per node. Its eight ranks share a mount.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector: {matchLabels: {job-name: train}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: train
          image: registry.example.com/team/pytorch-webdataset:1
          command:
            - torchrun
            - --nnodes=4
            - --nproc-per-node=8
            - --rdzv-backend=c10d
            - --rdzv-endpoint=train-0.train:29500
            - /code/train.py
          resources:
            limits: {nvidia.com/gpu: 8}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data, readOnly: true}
            - {name: code, mountPath: /code, readOnly: true}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - name: data
          csi:
            driver: csi.shardwell.io
            readOnly: true
            volumeAttributes:
              bucketName: datasets
              prefix: imagenet
              # The shards never change, so skip revalidation.
              consistency: immutable
        - name: code
          configMap: {name: train}
        - name: shm
          emptyDir: {medium: Memory, sizeLimit: 64Gi}
