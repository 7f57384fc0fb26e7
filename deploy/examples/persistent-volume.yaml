# An administrator creates the volume and a team claims it by name.
apiVersion: v1
kind: PersistentVolume
metadata:
  name: imagenet
spec:
  # Required by Kubernetes and unused by the driver.
  capacity: {storage: 1Ti}
  accessModes: [ReadOnlyMany]
  storageClassName: ""
  persistentVolumeReclaimPolicy: Retain
  claimRef: {namespace: default, name: imagenet}
  mountOptions: [consistency=immutable]
  csi:
    driver: csi.shardwell.io
    volumeHandle: imagenet
    readOnly: true
    volumeAttributes:
      bucketName: datasets
      prefix: imagenet
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: imagenet
  namespace: default
spec:
  accessModes: [ReadOnlyMany]
  storageClassName: ""
  volumeName: imagenet
  resources: {requests: {storage: 1Ti}}
---
apiVersion: v1
kind: Pod
metadata:
  name: persistent-volume
  namespace: default
spec:
  restartPolicy: Never
  containers:
    - name: reader
      image: busybox:1
      command: [sh, -c, "cat /data/* | wc -c"]
      volumeMounts:
        - {name: data, mountPath: /data, readOnly: true}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: imagenet, readOnly: true}
