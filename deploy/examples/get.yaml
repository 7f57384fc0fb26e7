# Downloads and verifies files with `shardwell get`. The control socket gives full control of the
# node's daemon, so use this only in trusted namespaces.
apiVersion: v1
kind: Pod
metadata:
  name: get
spec:
  restartPolicy: Never
  initContainers:
    - name: get
      image: ghcr.io/shardwell/shardwell:0.9.0
      args: [get, "s3://datasets/imagenet", /scratch, --control-socket=/run/shardwell/control.sock]
      securityContext:
        runAsUser: 0
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
      volumeMounts:
        - {name: run, mountPath: /run/shardwell, readOnly: true}
        - {name: scratch, mountPath: /scratch}
  containers:
    - name: server
      image: busybox:1
      command: [sh, -c, "cat /scratch/* | wc -c"]
      volumeMounts:
        - {name: scratch, mountPath: /scratch, readOnly: true}
  volumes:
    - name: run
      hostPath: {path: /run/shardwell, type: Directory}
    - name: scratch
      emptyDir: {}
