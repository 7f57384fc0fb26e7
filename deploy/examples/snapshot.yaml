# Snapshots of the claims in claim.yaml. They need versioned buckets and the chart value
# controller.snapshotter.enabled.
# An administrator creates the two classes. The location reuses the rule from classes.yaml.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: shardwell
driver: csi.shardwell.io
deletionPolicy: Delete
parameters: {location: "s3://checkpoints/volumes"}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata:
  name: shardwell
driver: csi.shardwell.io
deletionPolicy: Delete
parameters: {location: "s3://checkpoints/volumes"}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: training-data-v1
spec:
  volumeSnapshotClassName: shardwell
  source: {persistentVolumeClaimName: training-data}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshot
metadata:
  name: run-42
spec:
  volumeGroupSnapshotClassName: shardwell
  source:
    selector: {matchLabels: {experiment: run-42}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: training-data-v1
spec:
  storageClassName: shardwell
  accessModes: [ReadOnlyMany]
  resources: {requests: {storage: 200Gi}}
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: training-data-v1}
