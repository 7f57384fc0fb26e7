# Shardwell without Helm: what the chart of deploy/helm/shardwell makes with its default values.
# Made by "make manifests"; do not edit. Give it the secret that nodes share first, and your bucket's endpoint:
#   kubectl create namespace shardwell --save-config
#   kubectl -n shardwell create secret generic shardwell-keyring --from-literal=secret="$(openssl rand -hex 32)"
#   kubectl apply -f shardwell.yaml
---
apiVersion: v1
kind: Namespace
metadata:
  name: shardwell
  labels:
    pod-security.kubernetes.io/enforce: privileged
---
# Some clusters (GKE) admit Pods of the system's priority classes where a quota says that they may be, and nowhere else.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: shardwell
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.1.0"
spec:
  hard: {pods: 1G}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical]}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shardwell
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.1.0"
# The containers that ask the API server mount a token; the daemon does not.
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: shardwell
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.1.0"
data:
  node.yaml: |
    # config
  csi.yaml: |
    # csi.config
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.1.0"
rules:
  # Labels of the node: its zone and rack; its taints.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
  # To take the start-up taint away, once the kubelet knows the driver.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [patch]
  - apiGroups: [storage.k8s.io]
    resources: [csinodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.1.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: shardwell
subjects:
  - kind: ServiceAccount
    name: shardwell
    namespace: shardwell
---
# The addresses of all nodes, also of those that are not ready: a cluster forms before anybody in it is.
apiVersion: v1
kind: Service
metadata:
  name: shardwell-seeds
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/component: node
  ports:
    - {name: gossip, port: 7946, protocol: TCP}
    - {name: gossip-udp, port: 7946, protocol: UDP}
    - {name: peer, port: 7947, protocol: TCP}
    - {name: metrics, port: 7948, protocol: TCP}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: shardwell
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/component: node
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: shardwell
      app.kubernetes.io/instance: shardwell
      app.kubernetes.io/component: node
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 1
    type: RollingUpdate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shardwell
        app.kubernetes.io/instance: shardwell
        app.kubernetes.io/component: node
      annotations:
        kubectl.kubernetes.io/default-container: node
        # Pods are replaced when their options change.
        checksum/config: e43e6f8ae655fbad9756ca7a1939f77604d3787892fea2627d28c9e0f76ee5ad
    spec:
      serviceAccountName: shardwell
      automountServiceAccountToken: false
      enableServiceLinks: false
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 45
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # Else the kernel does not tell which process reads.
      hostPID: true
      tolerations:
        - operator: Exists
      securityContext:
        # Mounts are made by root; the image runs as another user otherwise.
        runAsUser: 0
        runAsGroup: 0
      initContainers:
        - name: labels
          image: ghcr.io/shardwell/shardwell:0.1.0
          imagePullPolicy: IfNotPresent
          args:
            - kubernetes
            - labels
            - --node-id=$(NODE_NAME)
            - --zone-label=topology.kubernetes.io/zone
            - --rack-label=
            - --in=/etc/shardwell/config/node.yaml
            - --out=/etc/shardwell/effective/node.yaml
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 20m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: config, mountPath: /etc/shardwell/config, readOnly: true}
            - {name: effective, mountPath: /etc/shardwell/effective}
            - name: api-token
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
      containers:
        - name: node
          image: ghcr.io/shardwell/shardwell:0.1.0
          imagePullPolicy: IfNotPresent
          args:
            - node
            - --config=/etc/shardwell/effective/node.yaml
            - --name=$(NODE_NAME)
            - --cache-dir=/var/lib/shardwell/cache=100Gi
            - --bind=0.0.0.0:7946
            - --peer-bind=0.0.0.0:7947
            - --metrics-bind=0.0.0.0:7948
            - --advertise=$(POD_IP)
            - --join=shardwell-seeds.shardwell.svc
            - --secret-file=/etc/shardwell/keyring/secret
            - --control-socket=/run/shardwell/control.sock
            - --keeper-socket=/run/shardwell/keeper.sock
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          ports:
            - {name: gossip, containerPort: 7946, protocol: TCP}
            - {name: gossip-udp, containerPort: 7946, protocol: UDP}
            - {name: peer, containerPort: 7947, protocol: TCP}
            - {name: metrics, containerPort: 7948, protocol: TCP}
          # A large cache may take its time to open: that is no reason to be killed.
          startupProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            limits:
              memory: 4Gi
            requests:
              cpu: 500m
              memory: 2Gi
          securityContext:
            # FUSE mounts that reach other Pods: Kubernetes lets privileged containers only.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: cache-0, mountPath: /var/lib/shardwell/cache}
            # What it mounts is shown to Pods by the driver: it sees no Pod's folders itself.
            - {name: plugin, mountPath: /var/lib/kubelet/plugins/csi.shardwell.io, mountPropagation: Bidirectional}
            - {name: run, mountPath: /run/shardwell}
            - {name: keyring, mountPath: /etc/shardwell/keyring, readOnly: true}
            - {name: effective, mountPath: /etc/shardwell/effective, readOnly: true}
        - name: csi
          image: ghcr.io/shardwell/shardwell:0.1.0
          imagePullPolicy: IfNotPresent
          args:
            - csi
            - --config=/etc/shardwell/config/csi.yaml
            - --endpoint=unix:///var/lib/kubelet/plugins/csi.shardwell.io/csi.sock
            - --node-id=$(NODE_NAME)
            - --kubelet-dir=/var/lib/kubelet
            - --control-socket=/run/shardwell/control.sock
            - --startup-taint
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          ports:
            - {name: healthz, containerPort: 9808, protocol: TCP}
          # It asks whether volumes can be mounted, which the daemon has its part in: a driver is restarted late.
          livenessProbe:
            httpGet: {path: /healthz, port: healthz}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 15
          readinessProbe:
            httpGet: {path: /healthz, port: healthz}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 20m
              memory: 32Mi
          securityContext:
            # It binds the daemon's mounts to where the kubelet wants them.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            # The driver's socket and that of its registration lie here as well.
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: run, mountPath: /run/shardwell}
            - {name: config, mountPath: /etc/shardwell/config, readOnly: true}
            - name: api-token
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
        - name: registrar
          image: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.16.0
          args:
            - --csi-address=/csi/csi.sock
            - --kubelet-registration-path=/var/lib/kubelet/plugins/csi.shardwell.io/csi.sock
          resources:
            limits:
              memory: 64Mi
            requests:
              cpu: 10m
              memory: 16Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
            - {name: registration, mountPath: /registration}
        - name: liveness-probe
          image: registry.k8s.io/sig-storage/livenessprobe:v2.18.0
          args:
            - --csi-address=/csi/csi.sock
            - --health-port=9808
          resources:
            limits:
              memory: 64Mi
            requests:
              cpu: 10m
              memory: 16Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: plugin, mountPath: /csi}
      volumes:
        - name: cache-0
          hostPath: {path: /var/lib/shardwell/cache, type: DirectoryOrCreate}
        - name: kubelet
          hostPath: {path: /var/lib/kubelet, type: Directory}
        - name: plugin
          hostPath: {path: /var/lib/kubelet/plugins/csi.shardwell.io, type: DirectoryOrCreate}
        - name: registration
          hostPath: {path: /var/lib/kubelet/plugins_registry, type: DirectoryOrCreate}
        - name: run
          hostPath: {path: /run/shardwell, type: DirectoryOrCreate}
        - name: keyring
          secret: {secretName: shardwell-keyring, defaultMode: 0400}
        - name: config
          configMap: {name: shardwell}
        - name: effective
          emptyDir: {}
        # What Kubernetes would mount into every container.
        - name: api-token
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: shardwell-keeper
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/component: keeper
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: shardwell
      app.kubernetes.io/instance: shardwell
      app.kubernetes.io/component: keeper
  # A keeper is replaced by hand only, when it has to be: all mounts hang on it while a daemon is away.
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shardwell
        app.kubernetes.io/instance: shardwell
        app.kubernetes.io/component: keeper
    spec:
      serviceAccountName: shardwell
      automountServiceAccountToken: false
      enableServiceLinks: false
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 10
      # It needs no network; the host's is ready first.
      hostNetwork: true
      # The kernel numbers readers as whoever made the mount sees them.
      hostPID: true
      tolerations:
        - operator: Exists
      securityContext:
        runAsUser: 0
        runAsGroup: 0
      containers:
        - name: keeper
          image: ghcr.io/shardwell/shardwell:0.1.0
          imagePullPolicy: IfNotPresent
          command: [/usr/bin/shardwell-keeper]
          args:
            - --socket=/run/shardwell/keeper.sock
            - --reconnect-timeout=60s
          resources:
            limits:
              memory: 64Mi
            requests:
              cpu: 10m
              memory: 16Mi
          securityContext:
            # It makes the mounts.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: plugin, mountPath: /var/lib/kubelet/plugins/csi.shardwell.io, mountPropagation: Bidirectional}
            - {name: run, mountPath: /run/shardwell}
      volumes:
        - name: plugin
          hostPath: {path: /var/lib/kubelet/plugins/csi.shardwell.io, type: DirectoryOrCreate}
        - name: run
          hostPath: {path: /run/shardwell, type: DirectoryOrCreate}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.shardwell.io
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.1.0"
    # Inline volumes of this driver are read-only views of a bucket: Pods of every security profile may have them.
    security.kubernetes.io/csi-ephemeral-volume-profile: restricted
spec:
  attachRequired: false
  podInfoOnMount: true
  volumeLifecycleModes: [Ephemeral, Persistent]
  # The driver presents files with the Pod's fsGroup itself; nothing is to be chowned.
  fsGroupPolicy: None
  # Rotated Secrets and tokens come with the next publish.
  requiresRepublish: true
  tokenRequests:
    - audience: sts.amazonaws.com
      expirationSeconds: 3600
