# A minimal Pod that reads with the node's identity. The chart value csi.config.allowNodeIdentity
# must include default=s3://datasets/imagenet/.
apiVersion: v1
kind: Pod
metadata:
  name: reader
spec:
  restartPolicy: Never
  securityContext:
    runAsNonRoot: true
    runAsUser: 1000
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: reader
      image: busybox:1
      command: [sh, -c, "cat /data/* | wc -c"]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - name: data
          mountPath: /data
          # Lets the running container see a mount that the driver has repaired.
          mountPropagation: HostToContainer
  volumes:
    - name: data
      csi:
        driver: csi.shardwell.io
        readOnly: true
        volumeAttributes:
          bucketName: datasets
          prefix: imagenet
