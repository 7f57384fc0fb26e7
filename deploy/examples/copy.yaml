# An init container copies a checkpoint to local disk. Nodes that start together share one download.
apiVersion: v1
kind: Pod
metadata:
  name: copy
spec:
  restartPolicy: Never
  securityContext:
    runAsNonRoot: true
    runAsUser: 1000
    fsGroup: 1000
    seccompProfile: {type: RuntimeDefault}
  initContainers:
    - name: copy
      image: busybox:1
      command: [sh, -c, "cp /model/* /scratch/"]
      securityContext: &confined
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: model, mountPath: /model, readOnly: true}
        - {name: scratch, mountPath: /scratch}
  containers:
    - name: server
      image: busybox:1
      command: [sh, -c, "cat /scratch/* | wc -c"]
      securityContext: *confined
      volumeMounts:
        - {name: scratch, mountPath: /scratch, readOnly: true}
  volumes:
    - name: model
      csi:
        driver: csi.shardwell.io
        readOnly: true
        volumeAttributes:
          bucketName: datasets
          prefix: imagenet
    - name: scratch
      emptyDir: {}
