# Values of the chart. values.schema.json says what each may be; Helm refuses others.

image:
  repository: ghcr.io/shardwell/shardwell
  # Empty: the version of the chart.
  tag: ""
  # sha256:… instead of a tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Directories on local disks that hold cached data, the same on every node, made when they are not there. Give each a
# size: without one, all that the file system offers above config.minFree is used. On the disk of /var/lib/kubelet stay
# away from the kubelet's own thresholds, at which it evicts Pods (15 % free by default).
cache:
  - path: /var/lib/shardwell/cache
    size: 100Gi

# Where datasets come from when a volume says nothing else.
origin:
  # URL of the S3 endpoint. Empty: AWS.
  endpoint: ""
  region: ""
  # Secret with the driver's own credentials: key "credentials", a file in the format of the AWS command line. Empty: the
  # standard chain, for instance the web identity that serviceAccount.annotations asks for.
  credentialsSecret: ""
  # ConfigMap with certificates to trust besides the system's: key "ca.crt".
  caConfigMap: ""
  # Folders of every node that are origins themselves (file://DIR), a parallel file system for instance.
  dirs: []

# Options of `shardwell node`, by their names in YAML, besides those that the chart sets itself
# (docs/OPERATIONS.md; `shardwell config` lists them).
config:
  # Volumes with their own credentials can use data that `shardwell warm` loaded. The cost is one
  # HEAD per file and minute for volumes with the node's identity, which then also cannot open
  # files during an origin outage. Set it to false if no volume has its own credentials.
  shareWithTenants: true
  # maxOriginRate: 2Gi
  # consistency: ttl=60s

# Zone and rack of a node are read from these labels of it; copies prefer not to cross them. Empty: not known.
topology:
  zoneLabel: topology.kubernetes.io/zone
  rackLabel: ""

# The secret that the nodes of this cluster share. Made once, and kept when the release is removed.
keyring:
  # Use this Secret instead (key "secret": one line of 32 characters or more). Needed where charts are rendered
  # without access to the cluster, as such a rendering would make a new secret each time.
  existingSecret: ""

# Pods on the network of their hosts reach each other at the speed of the link, and keep their addresses. In Pods on a network of
# their own containerd may show a /sys that cannot be written: then the kernel's read-ahead stays small, and the log says so.
hostNetwork: true
# Pods see the processes of their hosts. Else the kernel does not tell the daemon which process reads: next shards are then fetched by
# plans only, not by the numbers in their names, and any signal ends a call that takes longer than a second. Containers that mount are
# privileged anyway; the registrar and the liveness probe could then signal root's processes, and do not.
hostPID: true
# "::" where Pods have IPv6 addresses: it takes IPv4 connections as well.
listen: 0.0.0.0
# With host networking, these ports must be free on every node.
ports:
  gossip: 7946
  peer: 7947
  metrics: 7948

# Folders of the node.
kubeletDir: /var/lib/kubelet
runDir: /run/shardwell

csiDriver:
  # Audiences of the service account tokens that the kubelet gives the driver, for volumes with authenticationSource: pod.
  tokenRequests:
    - audience: sts.amazonaws.com
      expirationSeconds: 3600

# Holds the mounts while the daemon is restarted, upgraded or killed, so that Pods read on.
keeper:
  # DaemonSet: Pods of its own, which upgrades leave alone (delete them to have them replaced; one node's at a time, while its daemon
  # runs). Sidecar: within the daemon's Pod: it outlives the daemon's container, not the Pod. None: mounts end with the daemon.
  mode: DaemonSet
  # Tag of its image, where that is to be another than the daemon's. With the one that runs, an upgrade changes nothing of the
  # keepers, for which `helm upgrade --wait` would wait in vain otherwise (docs/OPERATIONS.md).
  tag: ""
  # Readers get errors when no daemon has come for so long.
  reconnectTimeout: 60s
  resources:
    requests: {cpu: 10m, memory: 16Mi}
    limits: {memory: 64Mi}

# Registers the driver with the kubelet. Without it the driver does that itself.
registrar:
  enabled: true
  image: registry.k8s.io/sig-storage/csi-node-driver-registrar:v2.16.0
  resources:
    requests: {cpu: 10m, memory: 16Mi}
    limits: {memory: 64Mi}

# Has the driver restarted when it does not answer.
livenessProbe:
  enabled: true
  image: registry.k8s.io/sig-storage/livenessprobe:v2.18.0
  port: 9808
  resources:
    requests: {cpu: 10m, memory: 16Mi}
    limits: {memory: 64Mi}

# Nodes that join with the taint shardwell.io/not-ready:NoSchedule get no Pods until the driver can mount; it takes the taint away.
startupTaint:
  enabled: true

# The daemon. It sizes itself by its memory limit; page cache of cached files counts there and is given back when needed.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 4Gi}
csi:
  # Options of `shardwell csi`, by their names in YAML, besides those that the chart sets itself.
  config: {}
    # allowEndpoint: [https://other.example.com]
  resources:
    requests: {cpu: 20m, memory: 32Mi}
    limits: {memory: 256Mi}

serviceAccount:
  name: ""
  # For web identity of the driver: eks.amazonaws.com/role-arn and the like.
  annotations: {}

priorityClassName: system-node-critical
updateStrategy:
  type: RollingUpdate
  rollingUpdate:
    maxUnavailable: 1
terminationGracePeriodSeconds: 45

nodeSelector: {}
affinity: {}
# Everywhere where Pods may want their data: GPU nodes are tainted as a rule.
tolerations:
  - operator: Exists
podAnnotations: {}
podLabels: {}
# Further variables of the daemon and the driver, as in a Pod.
extraEnv: []

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 30s
  labels: {}

# Ports of Shardwell only from Shardwell's own Pods, metrics from everywhere. Has no effect on Pods on their hosts' network.
networkPolicy:
  enabled: false

# Names of the objects: "shardwell" in a release of that name, RELEASE-shardwell in others.
nameOverride: ""
fullnameOverride: ""
