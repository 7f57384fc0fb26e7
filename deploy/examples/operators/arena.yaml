# Arena mounts claims, not inline volumes, so this one names the Dataset of common.yaml. See arena.sh.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: imagenet
  namespace: training
  annotations: {shardwell.io/dataset: imagenet}
spec:
  storageClassName: shardwell
  accessModes: [ReadOnlyMany]
  resources:
    requests: {storage: 200Gi} # the cache quota
