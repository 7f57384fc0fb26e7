# Caches a dataset before training. The Job succeeds once every byte is cached. If the Pod is
# killed, the warm-up continues and the next Pod reattaches to it.
apiVersion: batch/v1
kind: Job
metadata:
  name: warm
spec:
  backoffLimit: 3
  template:
    spec:
      restartPolicy: Never
      # The Pod can run on any Shardwell node.
      tolerations:
        - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
      containers:
        - name: warm
          image: ghcr.io/shardwell/shardwell:0.1.0
          args: [warm, "s3://datasets/imagenet/", --control-socket=/run/shardwell/control.sock]
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: run, mountPath: /run/shardwell, readOnly: true}
      volumes:
        # The control socket gives full control of the daemon. Use it only in trusted namespaces.
        - name: run
          hostPath: {path: /run/shardwell, type: Directory}
