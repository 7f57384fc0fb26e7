# The third-party components of the test cluster. build.sh collects the resources.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - crd
  - snapshot-controller
  - kubeflow/overlays/standalone
  - volcano.yaml
images:
  - {name: registry.k8s.io/sig-storage/snapshot-controller, newTag: v8.7.1}
  - {name: ghcr.io/kubeflow/training-v1/training-operator, newTag: test}
configMapGenerator:
  # Replaces the training operator's init container, whose Alpine image this cluster lacks.
  - name: init
    namespace: kubeflow
    literals:
      - |
        initContainer.yaml=
        - name: init-pytorch
          image: busybox:1
          command: [sh, -c, "until nslookup {{.MasterAddr}} | grep ^Name:; do sleep 1; done"]
patches:
  # Tests crash node-1.
  - target: {kind: Deployment}
    patch: |
      - {op: add, path: /spec/replicas, value: 1}
      - {op: add, path: /spec/template/spec/nodeSelector, value: {kubernetes.io/hostname: node-2}}
  - target: {kind: Deployment, name: snapshot-controller}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/args, value: [--retry-interval-max=5s]}
  - target: {kind: Deployment, name: training-operator}
    patch: |
      - {op: add, path: /spec/template/spec/containers/0/args, value: [--enable-scheme=pytorchjob]}
      - {op: add, path: /spec/template/spec/containers/0/volumeMounts/-, value: {name: init, mountPath: /etc/config}}
      - {op: add, path: /spec/template/spec/volumes/-, value: {name: init, configMap: {name: init}}}
  # These schemas are large and unused.
  - target: {kind: CustomResourceDefinition, name: (jax|mpi|paddle|tf|xgboost)jobs.kubeflow.org}
    patch: |
      $patch: delete
      apiVersion: apiextensions.k8s.io/v1
      kind: CustomResourceDefinition
      metadata: {name: unused}
