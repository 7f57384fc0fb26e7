# Mounts a dataset without the CSI driver. A privileged sidecar runs a standalone node with its
# cache inside the Pod.
apiVersion: v1
kind: Pod
metadata:
  name: sidecar
spec:
  restartPolicy: Never
  initContainers:
    # Creates the mount point inside the shared volume.
    - name: folder
      image: busybox:1
      command: [mkdir, /shared/data]
      volumeMounts:
        - {name: shared, mountPath: /shared}
    - name: shardwell
      image: ghcr.io/shardwell/shardwell:0.9.0
      # A native sidecar starts before the other containers and stops after them.
      restartPolicy: Always
      args:
        - mount
        - s3://datasets/imagenet
        - /shared/data
        - --foreground
        - --endpoint=https://s3.example.com
        - --credentials-file=/etc/shardwell/credentials
        - --cache-dir=/cache=20Gi
        - --metrics-bind=0.0.0.0:7948
        - --allow-other
      startupProbe:
        httpGet: {path: /readyz, port: 7948}
        periodSeconds: 1
        failureThreshold: 60
      securityContext:
        privileged: true
        runAsUser: 0
      volumeMounts:
        - {name: shared, mountPath: /shared, mountPropagation: Bidirectional}
        - {name: cache, mountPath: /cache}
        - {name: run, mountPath: /run/shardwell}
        - {name: credentials, mountPath: /etc/shardwell, readOnly: true}
  containers:
    - name: reader
      image: busybox:1
      command: [sh, -c, "until grep -q ' /shared/data fuse' /proc/mounts; do sleep 1; done; cat /shared/data/* | wc -c"]
      volumeMounts:
        - {name: shared, mountPath: /shared, mountPropagation: HostToContainer}
  volumes:
    - name: shared
      emptyDir: {}
    - name: cache
      emptyDir: {}
    - name: run
      emptyDir: {}
    - name: credentials
      secret: {secretName: origin}
