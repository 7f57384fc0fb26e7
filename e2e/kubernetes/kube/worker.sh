# Configures and starts containerd, kube-proxy and the kubelet. init.sh sources this file.
mapfile -t hierarchies < <(cut -d: -f2 /proc/self/cgroup)
cgroup_type=$(stat -f -c %T /sys/fs/cgroup)
umount -R /sys
mount -t sysfs -o nosuid,nodev,noexec sysfs /sys
if [ "$cgroup_type" = cgroup2fs ]; then
	mount -t cgroup2 cgroup2 /sys/fs/cgroup
	enable_controllers
else
	mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
	for h in "${hierarchies[@]}"; do
		case $h in
		"") mkdir /sys/fs/cgroup/unified; mount -t cgroup2 cgroup2 /sys/fs/cgroup/unified ;;
		name=*) mkdir "/sys/fs/cgroup/${h#name=}"; mount -t cgroup -o "none,$h" cgroup "/sys/fs/cgroup/${h#name=}" ;;
		*) mkdir "/sys/fs/cgroup/$h"; mount -t cgroup -o "$h" cgroup "/sys/fs/cgroup/$h" ;;
		esac
	done
fi
# Redirect writes in these directories to state/over.
for d in /var/lib /var/log /opt /usr/libexec; do
	o=$KUBE_DIR/state/over/$(echo "${d#/}" | tr / -)
	mkdir -p "$o/upper" "$o/work"
	mount -t overlay overlay -o "lowerdir=$d,upperdir=$o/upper,workdir=$o/work" "$d"
done
# Mount propagation into Pods needs the kubelet's tree to be a shared mount.
mount --make-rshared /
mount -t tmpfs -o mode=755 tmpfs /run
# The cache directory must be on the host's file system, not an overlay.
for d in kubelet:/var/lib/kubelet pods:/var/log/pods containers:/var/log/containers shardwell:/var/lib/shardwell; do
	mkdir -p "state/${d%%:*}" "${d#*:}"
	mount --bind "state/${d%%:*}" "${d#*:}"
	# Use a new peer group so that submounts do not propagate to state/.
	mount --make-private "${d#*:}"
	mount --make-shared "${d#*:}"
done
# The kubelet sets these host-wide, so cover them with plain files.
mkdir -p state/sysctl
while read -r key value; do
	echo "$value" > "state/sysctl/$key"
	mount --bind "state/sysctl/$key" "/proc/sys/$(echo "$key" | tr . /)"
done <<- 'SYSCTLS'
	vm.overcommit_memory 1
	vm.panic_on_oom 0
	kernel.panic 10
	kernel.panic_on_oops 1
	kernel.keys.root_maxkeys 1000000
	kernel.keys.root_maxbytes 25000000
SYSCTLS
echo 1 > /proc/sys/net/ipv4/ip_forward

mkdir -p state/cni
cat > state/kubelet.yaml <<- YAML
	apiVersion: kubelet.config.k8s.io/v1beta1
	kind: KubeletConfiguration
	authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
	authorization: {mode: AlwaysAllow}
	cgroupDriver: cgroupfs
	failCgroupV1: false
	containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
	failSwapOn: false
	resolvConf: ""
	clusterDNS: [$CONTROL_IP]
	clusterDomain: cluster.local
	makeIPTablesUtilChains: false
	maxPods: 150
	# Republish volumes more often than the default of one minute.
	syncFrequency: 10s
	# Restart killed containers without exponential backoff.
	featureGates: {KubeletCrashLoopBackOffMax: true}
	crashLoopBackOff: {maxContainerRestartPeriod: 2s}
	volumeStatsAggPeriod: 5s
	registerWithTaints: [{key: shardwell.io/not-ready, effect: NoSchedule}]
	# Imported images cannot be pulled, so disable their collection and disk eviction.
	imageGCHighThresholdPercent: 100
	evictionHard: {memory.available: 50Mi, nodefs.available: 1%, imagefs.available: 1%}
YAML
cat > state/containerd.toml <<- TOML
	version = 2
	root = "$KUBE_DIR/state/containerd"
	state = "/run/containerd"
	[grpc]
	  address = "/run/containerd/containerd.sock"
	[plugins."io.containerd.grpc.v1.cri"]
	  # Without CAP_SYS_RESOURCE, as in many containers, a negative oom_score_adj cannot be set: runc would fail.
	  restrict_oom_score_adj = true
	  sandbox_image = "registry.k8s.io/pause:3.10"
	  [plugins."io.containerd.grpc.v1.cri".registry.mirrors."$REGISTRY"]
	    endpoint = ["http://$REGISTRY"]
	  [plugins."io.containerd.grpc.v1.cri".cni]
	    bin_dir = "$build/debs/root/usr/lib/cni"
	    conf_dir = "$KUBE_DIR/state/cni"
	  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
	    runtime_type = "io.containerd.runc.v2"
	    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
	      BinaryName = "$build/debs/root/usr/sbin/runc"
	      SystemdCgroup = false
TOML
cat > state/cni/10-pods.conflist <<- JSON
	{"cniVersion":"0.4.0","name":"pods","plugins":[{"type":"bridge","bridge":"cni0","isGateway":true,
	 "ipam":{"type":"host-local","dataDir":"/run/cni-ipam","ranges":[[{"subnet":"$POD_CIDR"}]],"routes":[{"dst":"0.0.0.0/0"}]}}]}
JSON

start_containerd
if [ ! -e state/imported ]; then
	for image in "$build"/images/*.tar; do ctr -n k8s.io images import "$image" > /dev/null; done
	touch state/imported
fi
wait_for api_ready
# A conntrack limit of 0 leaves the host-wide setting unchanged.
start kube-proxy kube-proxy --kubeconfig="$control_dir/state/kubeconfig/proxy" --proxy-mode=nftables \
	--hostname-override="$node_name" --conntrack-max-per-core=0
start_kubelet
wait_for kubectl wait --for=condition=Ready "node/$node_name"
