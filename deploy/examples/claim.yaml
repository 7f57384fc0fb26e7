# A dataset, and a checkpoint volume from the class in classes.yaml. The storage request is the
# cache quota, not a limit on the data.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: training-data
  labels: {experiment: run-42}
  annotations:
    shardwell.io/uri: s3://datasets/imagenet
spec:
  storageClassName: shardwell
  accessModes: [ReadOnlyMany]
  resources: {requests: {storage: 200Gi}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: checkpoints
  labels: {experiment: run-42}
spec:
  storageClassName: checkpoints
  accessModes: [ReadWriteMany]
  resources: {requests: {storage: 500Gi}}
