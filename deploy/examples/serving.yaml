# vLLM replicas that load a model from a read-only claim. See docs/guides/serving.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: model
  annotations: {shardwell.io/uri: "s3://models/llama/v1/"}
spec:
  storageClassName: shardwell
  accessModes: [ReadOnlyMany]
  resources:
    requests: {storage: 200Gi} # the cache quota: at least the size of the model
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: model}
spec:
  replicas: 2
  selector:
    matchLabels: {app: model}
  template:
    metadata:
      labels: {app: model}
    spec:
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: model}
      tolerations:
        - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
      initContainers:
        - name: unpack-compile-cache
          image: busybox:1
          command: [sh, -c, "[ ! -e /model/compile-cache.tar ] || tar -xf /model/compile-cache.tar -C /cache"]
          volumeMounts:
            - {name: model, mountPath: /model, readOnly: true}
            - {name: cache, mountPath: /cache}
      containers:
        - name: server
          image: vllm/vllm-openai # add a tag: a compile cache suits only one version
          command: [vllm, serve, /model]
          args: [--host, 0.0.0.0, --port, "8000"]
          env:
            - {name: VLLM_CACHE_ROOT, value: /cache}
          readinessProbe:
            httpGet: {path: /health, port: 8000}
            periodSeconds: 2
          resources:
            limits: {nvidia.com/gpu: 1}
          volumeMounts:
            - {name: model, mountPath: /model, readOnly: true}
            - {name: cache, mountPath: /cache}
            - {name: shm, mountPath: /dev/shm}
      volumes:
        - name: model
          persistentVolumeClaim: {claimName: model, readOnly: true}
        - name: cache
          emptyDir: {}
        - name: shm
          emptyDir: {medium: Memory}
