# A gang-scheduled Volcano Job that waits for a Dataset, prefers the nodes that hold it, and saves
# checkpoints. Apply common.yaml first.
apiVersion: batch.volcano.sh/v1alpha1
kind: Job
metadata: {name: train-volcano, namespace: training}
spec:
  schedulerName: volcano
  minAvailable: 2
  maxRetry: 100 # each preemption counts, and the default is 3
  plugins:
    # Sets MASTER_ADDR, MASTER_PORT, WORLD_SIZE and RANK in each Pod.
    pytorch: [--master=master, --worker=worker, --port=23456]
    svc: []
  policies:
    - {events: [PodEvicted, PodFailed], action: RestartJob}
  tasks:
    - name: master
      replicas: 1
      template: &template
        spec:
          restartPolicy: Never
          serviceAccountName: trainer
          affinity:
            nodeAffinity:
              preferredDuringSchedulingIgnoredDuringExecution:
                # Nodes that already hold a full copy. The key is the Dataset's status.nodeLabel.
                - weight: 100
                  preference:
                    matchExpressions:
                      - {key: training.dataset.shardwell.io/imagenet, operator: Exists}
                # The zone that the Dataset selects. This also applies while it is loading.
                - weight: 50
                  preference:
                    matchExpressions:
                      - {key: topology.kubernetes.io/zone, operator: In, values: [us-east-1a]}
          tolerations:
            - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
          initContainers:
            - name: wait-for-dataset
              image: registry.k8s.io/kubectl:v1.34.3
              args: [wait, --for=condition=Ready, datasets.shardwell.io/imagenet, --timeout=2h]
          containers:
            - name: pytorch
              image: registry.example.com/team/pytorch:2
              command: [torchrun]
              args:
                - --nnodes=$(WORLD_SIZE)
                - --node-rank=$(RANK)
                - --nproc-per-node=8
                - --master-addr=$(MASTER_ADDR)
                - --master-port=$(MASTER_PORT)
                - /code/train.py
                - "3" # epochs
              resources:
                limits: {nvidia.com/gpu: 8}
              volumeMounts:
                - {name: data, mountPath: /data, readOnly: true}
                - {name: checkpoints, mountPath: /checkpoints}
                - {name: code, mountPath: /code, readOnly: true}
                - {name: shm, mountPath: /dev/shm}
          volumes:
            - name: data
              csi:
                driver: csi.shardwell.io
                volumeAttributes: {dataset: imagenet}
            - name: checkpoints
              persistentVolumeClaim: {claimName: checkpoints}
            - name: code
              configMap: {name: train}
            - name: shm
              emptyDir: {medium: Memory}
    - name: worker
      replicas: 1
      template: *template
