# Configures and starts the control plane and the DNS server. init.sh sources this file.
mkdir -p state/{pki,kubeconfig,etcd}
chmod 700 state/etcd
[ -e state/pki/sa.key ] || {
	openssl genrsa -out state/pki/sa.key 2048 2> /dev/null
	openssl rsa -in state/pki/sa.key -pubout -out state/pki/sa.pub 2> /dev/null
}
cat > state/pki/tokens.csv <<- CSV
	admin-token,admin,1,system:masters
	proxy-token,system:kube-proxy,2
	kcm-token,system:kube-controller-manager,3
	scheduler-token,system:kube-scheduler,4
	node-1-token,system:node:node-1,5,system:nodes
	node-2-token,system:node:node-2,6,system:nodes
CSV
for u in admin proxy kcm scheduler node-1 node-2; do
	cat > "state/kubeconfig/$u" <<- YAML
		apiVersion: v1
		kind: Config
		clusters: [{name: c, cluster: {server: "https://$NODE_IP:6443", certificate-authority: $KUBE_DIR/state/pki/apiserver.crt}}]
		users: [{name: u, user: {token: $u-token}}]
		contexts: [{name: x, context: {cluster: c, user: u}}]
		current-context: x
	YAML
done
# Require a quota for critical Pods, as GKE does.
cat > state/admission.yaml <<- YAML
	apiVersion: apiserver.config.k8s.io/v1
	kind: AdmissionConfiguration
	plugins:
	  - name: ResourceQuota
	    configuration:
	      apiVersion: apiserver.config.k8s.io/v1
	      kind: ResourceQuotaConfiguration
	      limitedResources:
	        - resource: pods
	          matchScopes:
	            - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
YAML
cat > state/Corefile <<- COREFILE
	. {
	  errors
	  kubernetes cluster.local in-addr.arpa ip6.arpa {
	    kubeconfig $KUBECONFIG x
	  }
	}
COREFILE

start_etcd
start_kube-apiserver
start_kube-controller-manager
start_kube-scheduler
start coredns coredns -conf state/Corefile
