# A Kubeflow PyTorchJob that waits for a Dataset, prefers the nodes that hold it, and saves
# checkpoints. Apply common.yaml first.
apiVersion: kubeflow.org/v1
kind: PyTorchJob
metadata: {name: train, namespace: training}
spec:
  nprocPerNode: "8"
  pytorchReplicaSpecs:
    Master:
      replicas: 1
      restartPolicy: OnFailure
      template: &template
        spec:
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
              # The operator configures torchrun through environment variables.
              command: [torchrun]
              args: [/code/train.py, "2"] # epochs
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
    Worker:
      replicas: 1
      restartPolicy: OnFailure
      template: *template
