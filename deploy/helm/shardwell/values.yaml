# Default values. Helm validates them against values.schema.json. See docs/guides/kubernetes.md.

image:
  repository: ghcr.io/shardwell/shardwell
  # Defaults to the chart's appVersion.
  tag: ""
  # Overrides the tag, for example "sha256:...".
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Cache directories on every node, created if needed. Without a size, the cache fills the file
# system up to config.minFree. The size includes files that are being written, unless they are in
# config.stagingDir.
#
# The chart mounts no disks, so the default is on the boot disk. For a path on another disk, add
# "requireParent: true". The daemon's Pod then waits until the parent directory exists, instead of
# creating it on the boot disk. See docs/guides/kubernetes.md#install-on-eks-gke-aks-openshift-or-ack.
cache:
  - path: /var/lib/shardwell/cache
    size: 100Gi

# Groups of nodes with their own settings, by name. Each gets a DaemonSet, and nodes in no pool get
# none. No node may be in two pools. Top-level values are the defaults.
pools: {}
  # cache:
  #   nodeSelector: {example.com/role: cache}
  #   cache: [{path: /nvme0/shardwell}, {path: /nvme1/shardwell}]
  #   config: {weight: 4, minFree: 5%}
  #   resources: {limits: {memory: 32Gi}}
  # gpu:
  #   matchExpressions: [{key: example.com/role, operator: NotIn, values: [cache]}]
  #   cache: []  # diskless: reads from the other pools
  #   advertise: ib0

# The default origin for volumes.
origin:
  # S3 endpoint URL. Defaults to AWS.
  endpoint: ""
  region: ""
  # Secret whose key "credentials" is an AWS credentials file for the node's identity. Defaults to
  # the standard AWS credential chain; see serviceAccount.annotations.
  credentialsSecret: ""
  # ConfigMap whose key "ca.crt" holds additional CA certificates.
  caConfigMap: ""
  # Host directories that volumes can use as file:// origins, such as a parallel file system.
  dirs: []
    # - /lustre/datasets
    # - {path: /lustre/checkpoints, writable: true}

# Additional options for `shardwell node`. See docs/reference/configuration.md. Sizes are whole
# numbers of bytes, such as 1.5Gi or 1.2G but not 1.2Gi, and rates are sizes per second. Quote file
# modes and "off", which YAML would read as a number and as false.
config:
  # Space and inodes that cached data leaves free. Saves go on down to 16% and 6%, because by default
  # the kubelet evicts Pods below 15% of free space or 5% of free inodes.
  # Lower this for a disk that holds only the cache.
  minFree: 20%
  # If true, volumes with their own credentials can use data that `shardwell warm` loaded. Volumes
  # with the node's identity then send one HEAD per file and minute, and cannot open files during
  # an origin outage, even pinned ones. See docs/guides/shared-cluster.md.
  shareWithTenants: false
  # While the store is down, volumes with their own credentials may reopen the files that the store
  # allowed them to read at most this long ago, such as 6h. A revocation cannot take effect during
  # that time. 0s turns it off: such volumes then open no files a minute into an outage.
  outageAuthTtl: 0s
  # maxOriginRate: 2Gi
  # consistency: auto
  # If policies go by directory, this saves a request for each small file that a volume with its own credentials opens.
  # strictAuth: false
  # A host directory for files that are being written, created if needed.
  # stagingDir: /nvme1/staging

console:
  # Secret whose key "password" (at least 16 characters) protects the web console, which
  # config.consoleBind turns on. Metrics name namespaces and datasets only to scrapes that present it.
  passwordSecret: ""

# Node labels for the zone and rack. Each zone caches its own copy. Empty disables a label. A StorageClass
# can name zoneLabel in allowedTopologies.
topology:
  zoneLabel: topology.kubernetes.io/zone
  # "auto" detects the labels of EKS, GKE and NVIDIA Topograph, and topology.kubernetes.io/rack.
  rackLabel: auto

# Keys for traffic between nodes. See docs/guides/cluster.md#secure-the-traffic-between-nodes.
keyring:
  # Secret whose key "secret" holds the cluster secret (at least 32 characters). By default the
  # chart generates one and keeps it on uninstall. `helm template` and Argo CD do not generate
  # one: create the Secret yourself.
  existingSecret: ""
  # Secret with tls.crt, tls.key and ca.crt, such as one from cert-manager. By default, TLS
  # certificates are derived from the cluster secret.
  tlsSecret: ""

# The host network gives full link speed and stable addresses. Without it, containerd may mount /sys
# read-only, which prevents the daemon from tuning the kernel's read-ahead.
hostNetwork: true
# Lets the daemon identify the processes that use a volume. Without it, files cannot be opened for
# writing, next-file prefetching needs explicit plans, `status DIR` treats all readers as one, and
# any signal interrupts a read that has waited for more than a second.
hostPID: true
# Use "::" on IPv6 and dual-stack networks.
listen: 0.0.0.0
# The interface or CIDR network for traffic between nodes, such as ib0 or 10.8.0.0/16. Defaults to
# the Pod's address.
advertise: ""
# With hostNetwork, these ports must be free on every node. The daemon's own default for gossip, 7946,
# is also MetalLB's.
ports:
  gossip: 7945
  peer: 7947
  metrics: 7948
  # The CSI driver's probes. With hostNetwork, it listens only on loopback.
  driverHealth: 7951

# Host directories.
kubeletDir: /var/lib/kubelet
runDir: /run/shardwell

csiDriver:
  # Service account tokens for volumes with authenticationSource: pod.
  tokenRequests:
    - audience: sts.amazonaws.com
      expirationSeconds: 3600

# The controller manages Dataset resources. See docs/guides/volumes.md#keep-a-dataset-cached.
controller:
  enabled: true
  # Additional replicas are standbys.
  replicas: 1
  # Cache space for all copies of a namespace's Datasets. "*" applies to each unlisted namespace.
  # Keep it well below one node's cache, because a tenant can pin this much on every node.
  namespaceLimits:
    "*": 20Gi
  # Time between checks that a Dataset is still cached, from 1s to 30m.
  verifyInterval: 1m
  # Labels the nodes that hold a full copy of a Dataset. This grants permission to patch Nodes. From
  # Kubernetes 1.30, an admission policy restricts that permission to these labels.
  labelNodes: false
  # Lets the controllers and the CSI sidecars get any Secret by name. If false, a namespace grants
  # access to the Secrets of its Datasets and claims. Inline volumes need no grant.
  readSecrets: false
  # Set this if Pods cannot reach the nodes' peer port. It uses host ports 7949 and 7950.
  hostNetwork: false
  nodeSelector: {kubernetes.io/os: linux}
  tolerations: []
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 512Mi}
  # Creates the StorageClasses shardwell and shardwell-secret. See docs/guides/volumes.md.
  storageClasses: true
  provisioner:
    image: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
  resizer:
    image: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
  # Requires the snapshot CRDs and snapshot controller, which this chart does not install. Group
  # snapshots work if their CRDs exist when the sidecar starts.
  snapshotter:
    enabled: false
    image: registry.k8s.io/sig-storage/csi-snapshotter:v8.7.1
  # For the CSI controller and each of its sidecars. The provisioner caches all Nodes and claims.
  csiResources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 1Gi}

# The keeper holds mounts open while the daemon restarts.
keeper:
  # DaemonSet: mounts survive replacement of the daemon's Pod. Sidecar: they survive only container
  # restarts. None: they fail when the daemon exits.
  mode: DaemonSet
  # The keeper's image tag. By default, an installation uses the daemon's image and an upgrade
  # keeps the image that is running.
  tag: ""
  # Time to wait for the daemon before its mounts are aborted. Reads block meanwhile. The default
  # covers a slow image pull during an upgrade.
  reconnectTimeout: 15m
  resources:
    requests: {cpu: 10m, memory: 16Mi}
    limits: {memory: 64Mi}

# Removes the taint shardwell.io/not-ready from a node once it can mount volumes. This grants the
# driver permission to patch every Node. Without it, Pods on a new node wait while the kubelet
# retries their mounts.
startupTaint:
  enabled: false

# Takes a node out of the ring and migrates its data when its Node is deleted, or tainted for removal
# by the cluster autoscaler or Karpenter. This grants the driver permission to watch Nodes.
leaveOnRemoval: true

# Resources of the daemon, which sizes its buffers from the memory limit. The page cache of cached
# files counts toward the limit but is reclaimable. These values suit 25 Gbit/s if the node has idle
# cores; see docs/guides/sizing.md. On a node without room for the requests, Kubernetes evicts other
# Pods: see "Check for room" in docs/guides/kubernetes.md.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 4Gi}
csi:
  # Additional options for `shardwell csi`. By default, every volume needs its own credentials and
  # must use origin.endpoint. The drivers reload these rules without a restart, but changing an
  # exact host in allowEndpoint restarts the daemons.
  config: {}
    # What volumes may read with the node's identity, as NAMESPACE=URI. Either side may be *.
    # allowNodeIdentity: ["training=s3://datasets/imagenet/", "*=s3://public-models/"]
    # What writable volumes may read and modify with the node's identity.
    # allowNodeWrites: ["training=s3://checkpoints/training/"]
    # Namespaces whose volumes may write with their own credentials. See also config.stagingQuota.
    # allowWritable: [training]
    # Namespaces whose Secrets may contain ca.crt. Prefer origin.caConfigMap.
    # allowCustomCa: [training]
    # Other endpoints that volumes and their Secrets may name.
    # allowEndpoint: ["https://minio.example.com", "https://*.storage.example.com"]
  resources:
    requests: {cpu: 20m, memory: 32Mi}
    limits: {memory: 256Mi}

# The account of the daemon and the keeper. The controllers always get their own.
serviceAccount:
  # If false, the account must exist. The chart still grants it the driver's permissions.
  create: true
  # Defaults to the name of the chart's objects, or to "default" if create is false.
  name: ""
  # For an account that the chart creates, such as eks.amazonaws.com/role-arn for the node's identity.
  annotations: {}

# Lets the chart's service accounts use the security context constraints that OpenShift requires.
openshift: false

# Of the daemon and the keeper. With a lower class or "", another Pod can take the daemon's place
# during an upgrade. The node's mounts then fail after keeper.reconnectTimeout.
priorityClassName: system-node-critical
updateStrategy:
  # With OnDelete, a daemon is replaced only when you delete its Pod.
  type: RollingUpdate
  rollingUpdate:
    # Rounded up. If NotReady nodes would use all of it, `helm upgrade` adds their number.
    maxUnavailable: 10%
terminationGracePeriodSeconds: 45

nodeSelector: {kubernetes.io/os: linux}
# Keeps the privileged Pods off control-plane nodes and virtual nodes. Set it to null if control-plane
# nodes run workloads, as in a single-node cluster.
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions:
            - {key: node-role.kubernetes.io/control-plane, operator: DoesNotExist}
            - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
            - {key: type, operator: NotIn, values: [virtual-kubelet]}
# GPU nodes usually have taints.
tolerations:
  - operator: Exists
# For all Pods. Before you change these, see "Upgrade the keeper Pods" in docs/guides/kubernetes.md.
podAnnotations: {}
podLabels: {}
# Additional environment variables for the daemon, the driver and the controller.
extraEnv: []
# Additional volumes of the daemon's Pod, and their mounts in the daemon and the driver.
extraVolumes: []
extraVolumeMounts: []

# Requires the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# Installs alerts.yaml. Requires the Prometheus Operator.
prometheusRule:
  enabled: false
  labels: {}

# Restricts the gossip and peer ports to Shardwell's Pods. Has no effect with hostNetwork.
networkPolicy:
  enabled: false

# Objects are named RELEASE-shardwell, or RELEASE if it contains "shardwell".
nameOverride: ""
fullnameOverride: ""
