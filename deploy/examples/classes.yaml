# Each claim gets the directory s3://checkpoints/volumes/NAMESPACE/VOLUME. Its namespace needs the
# rule NAMESPACE=s3://checkpoints/volumes/NAMESPACE in csi.config.allowNodeWrites.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: checkpoints
provisioner: csi.shardwell.io
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
parameters:
  uri: s3://checkpoints/volumes
  writable: "true"
  deleteObjects: "false"
---
# Set a claim's volumeAttributesClassName to apply this. It needs Kubernetes 1.34.
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata:
  name: random-access
driverName: csi.shardwell.io
parameters:
  cachePolicy: lru
  prefetch: random
