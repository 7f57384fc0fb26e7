# Shared by the scripts of a node. The directory of the node contains:
#   env    the variables NODE_IP, NODE_LABELS, POD_CIDR, CONTROL_IP and REGISTRY
#   state  files that persist across restarts
#   run    PIDs, logs and the readiness marker
. "$KUBE_DIR/env"
here=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")
build=$(realpath "$here/../../../.cache/kubernetes")
node_name=${KUBE_DIR##*/}
control_dir=${KUBE_DIR%/*}/control
export PATH=$build/conda/bin:$build/debs/root/usr/bin:$build/debs/root/usr/sbin:$PATH
export KUBECONFIG=$control_dir/state/kubeconfig/admin
export KUBECACHEDIR=$KUBE_DIR/state/kubecache
export HELM_CACHE_HOME=$KUBE_DIR/state/helm HELM_CONFIG_HOME=$KUBE_DIR/state/helm HELM_DATA_HOME=$KUBE_DIR/state/helm

# start NAME COMMAND... runs COMMAND in the background and writes its PID within the node to
# run/NAME.pid.
start() {
	local name=$1
	shift
	"$@" >> "$KUBE_DIR/run/log/$name.log" 2>&1 < /dev/null &
	echo $! > "$KUBE_DIR/run/$name.pid"
}

# wait_for COMMAND... retries COMMAND for up to five minutes.
wait_for() {
	local end=$((SECONDS + 300))
	until "$@" > /dev/null 2>&1; do
		[ $SECONDS -lt $end ] || { echo "timed out waiting for: $*" >&2; return 1; }
		sleep 0.5
	done
}

api_ready() { curl -fsk --noproxy '*' "https://$CONTROL_IP:6443/readyz"; }

start_etcd() {
	# Tests kill only processes, so fsync is unnecessary.
	start etcd etcd --name node --data-dir "$KUBE_DIR/state/etcd" --unsafe-no-fsync \
		--listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
		--listen-peer-urls http://127.0.0.1:2380
	wait_for curl -fs http://127.0.0.1:2379/health
}

start_kube-apiserver() {
	start kube-apiserver kube-apiserver \
		--etcd-servers=http://127.0.0.1:2379 \
		--advertise-address="$NODE_IP" --secure-port=6443 --cert-dir="$KUBE_DIR/state/pki" \
		--token-auth-file="$KUBE_DIR/state/pki/tokens.csv" --authorization-mode=Node,RBAC \
		--enable-admission-plugins=NodeRestriction --allow-privileged=true \
		--admission-control-config-file="$KUBE_DIR/state/admission.yaml" \
		--service-cluster-ip-range=10.96.0.0/24 \
		--service-account-issuer=https://kubernetes.default.svc \
		--service-account-key-file="$KUBE_DIR/state/pki/sa.pub" \
		--service-account-signing-key-file="$KUBE_DIR/state/pki/sa.key" \
		--kubelet-preferred-address-types=InternalIP --enable-aggregator-routing
	wait_for api_ready
}

start_kube-controller-manager() {
	# The controllers need their own credentials to remove a new node's taints.
	start kube-controller-manager kube-controller-manager --kubeconfig="$KUBE_DIR/state/kubeconfig/kcm" \
		--leader-elect=false --use-service-account-credentials=true --root-ca-file="$KUBE_DIR/state/pki/apiserver.crt" \
		--kube-api-qps=200 --kube-api-burst=400 --pvclaimbinder-sync-period=2s \
		--service-account-private-key-file="$KUBE_DIR/state/pki/sa.key"
}

start_kube-scheduler() {
	start kube-scheduler kube-scheduler --kubeconfig="$KUBE_DIR/state/kubeconfig/scheduler" --leader-elect=false
}

start_vc-controller-manager() {
	start vc-controller-manager "$build/bin/vc-controller-manager" --kubeconfig="$KUBECONFIG" --leader-elect=false
}

start_vc-scheduler() {
	start vc-scheduler env DEBUG_SOCKET_DIR="$KUBE_DIR/run" "$build/bin/vc-scheduler" --kubeconfig="$KUBECONFIG" \
		--leader-elect=false --scheduler-conf="$here/volcano.yaml"
}

start_containerd() {
	start containerd containerd --config "$KUBE_DIR/state/containerd.toml"
	wait_for ctr -n k8s.io version
}

start_kubelet() {
	start kubelet kubelet --kubeconfig="$control_dir/state/kubeconfig/$node_name" \
		--config="$KUBE_DIR/state/kubelet.yaml" --hostname-override="$node_name" \
		--node-ip="$NODE_IP" --node-labels="$NODE_LABELS"
	wait_for curl -fs http://127.0.0.1:10248/healthz
}

# enable_controllers gives all controllers of cgroup v2 to the children of /sys/fs/cgroup.
enable_controllers() {
	sed -E 's/[^ ]+/+&/g' /sys/fs/cgroup/cgroup.controllers > /sys/fs/cgroup/cgroup.subtree_control
}
