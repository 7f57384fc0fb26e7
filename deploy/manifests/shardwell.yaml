# Generated from the Helm chart by "make manifests". Do not edit.
# Set options such as endpoint and allowNodeIdentity in a copy of the ConfigMap. To install:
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
# GKE admits Pods with a system priority class only in namespaces that have a quota for it.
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
# Containers that call the API server mount the token explicitly.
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
    shareWithTenants: false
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
  # Read the zone and rack labels, and taints.
  - apiGroups: [""]
    resources: [nodes]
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
# Seed addresses. Unready Pods are included because nodes join before they become ready.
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
        # Triggers a rollout when the configuration changes.
        checksum/config: 0acf03cfe471886843b4eef01594c49cc32c790968cc947393ca86c289560119
    spec:
      serviceAccountName: shardwell
      automountServiceAccountToken: false
      enableServiceLinks: false
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 45
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # Lets the daemon identify reading processes.
      hostPID: true
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: node-role.kubernetes.io/control-plane
                operator: DoesNotExist
      tolerations:
        - operator: Exists
      securityContext:
        # Mounting requires root. The image defaults to another user.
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
          # Opening a large cache can take minutes.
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
            # Kubernetes allows Bidirectional mount propagation only in privileged containers.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: cache-0, mountPath: /var/lib/shardwell/cache}
            # Only the driver mounts the Pods' directories.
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
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          ports:
            - {name: healthz, containerPort: 9808, protocol: TCP}
          # The probe also fails while the daemon is down, so the threshold is high.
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
            # Required for Bidirectional mount propagation.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            # Includes the CSI and registration sockets.
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: run, mountPath: /run/shardwell}
            - {name: config, mountPath: /etc/shardwell/config, readOnly: true}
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
        # Mounted only in the containers that call the API server.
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
  # Mounts fail if the keeper and the daemon restart together, so upgrades do not replace keepers.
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
      # The keeper opens no ports. This lets it start before the Pod network is ready.
      hostNetwork: true
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: node-role.kubernetes.io/control-plane
                operator: DoesNotExist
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
            - --reconnect-timeout=15m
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
            # SELinux would otherwise deny access to the host socket directory and the daemon's descriptors.
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: run, mountPath: /run/shardwell}
      volumes:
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
    # The driver authorizes each inline volume, so restricted Pods may use them.
    security.kubernetes.io/csi-ephemeral-volume-profile: restricted
spec:
  attachRequired: false
  # Required for authorization: the kubelet then overwrites any namespace that a Pod claims.
  podInfoOnMount: true
  volumeLifecycleModes: [Ephemeral, Persistent]
  # The driver applies the Pod's fsGroup itself.
  fsGroupPolicy: None
  # Republishing delivers rotated Secrets and tokens.
  requiresRepublish: true
  tokenRequests:
    - audience: sts.amazonaws.com
      expirationSeconds: 3600
