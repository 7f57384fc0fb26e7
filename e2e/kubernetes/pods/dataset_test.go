package pods_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/origin"
)

// asUser makes kubectl act as a user whose only role is "edit" in the namespace users.
const asUser = "--as=alice"

func datasetURI(namespace, name string) string {
	return "/apis/shardwell.io/v1alpha1/namespaces/" + namespace + "/datasets/" + name
}

// datasetYAML returns a Dataset for unique(name) in a bucket, with additional fields of its spec.
func datasetYAML(bucket, name, spec string) string {
	return fmt.Sprintf(`
apiVersion: shardwell.io/v1alpha1
kind: Dataset
metadata: {name: %s, namespace: %s}
spec: {source: {uri: "s3://%s/%s/"}, %s}
`, name, users, bucket, unique(name), spec)
}

// datasetVolume returns an inline volume that names a Dataset, with additional CSI fields.
func datasetVolume(name, fields string) string {
	return fmt.Sprintf("{name: data, csi: {driver: csi.shardwell.io, volumeAttributes: {dataset: %s}, %s}}", name, fields)
}

// grantSecret lets a component of the chart get a Secret in the namespace users.
func grantSecret(t *testing.T, name, component string) {
	t.Helper()
	apply(t, fmt.Sprintf(`
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: %[1]s-%[2]s}
rules: [{apiGroups: [""], resources: [secrets], resourceNames: [%[1]s], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: %[1]s-%[2]s}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: %[1]s-%[2]s}
subjects: [{kind: ServiceAccount, name: shardwell-%[2]s, namespace: %[3]s}]
`, name, component, system), "-n", users)
}

// A user with one namespace warms a private bucket and reads it on both nodes, through an inline
// volume and a claim. The origin sends one copy.
func TestDataset(t *testing.T) {
	t.Parallel()
	const name, n, size = "corpus", 8, 5 << 20
	private := privateBucket(t, name)
	f := putIn(t, private, name, n, size)
	allow(t, private, "first")
	grantSecret(t, name, "controller")
	dataset := datasetYAML(private, name, "credentials: {secretName: corpus}, warm: {pin: true}")
	apply(t, secret(name, "first", accounts["first"])+"---"+dataset, asUser)
	kubectl(t, asUser, "-n", users, "wait", "--for=condition=Ready", "dataset/"+name, "--timeout="+waitTimeout.String())
	wantOriginBytes(t, name, n*size)
	table := kubectl(t, asUser, "-n", users, "get", "dataset", name)
	if !regexp.MustCompile(`corpus +40(\.0)? ?MiB? +100 +True`).MatchString(table) {
		t.Errorf("kubectl get lacks the size, percentage or readiness:\n%s", table)
	}

	grantSecret(t, name, "volumes")
	c := claim{name: name, class: "shardwell-secret", annotations: "shardwell.io/dataset: corpus, shardwell.io/secret: corpus"}
	apply(t, c.yaml(), asUser)
	runPods(t, slices.Concat(
		onEachNode(pod{name: "corpus-inline", script: f.check("/data"), volume: datasetVolume(name, "nodePublishSecretRef: {name: corpus}")}),
		onEachNode(c.reader(f)),
	)...)
	wantOriginBytes(t, name, n*size)
	remove(t, dataset, asUser)
}

// A user cannot use the node's identity outside its rules, exceed the namespace's limit, apply an
// invalid Dataset or write a status.
func TestUserIsRestricted(t *testing.T) {
	t.Parallel()
	private := privateBucket(t, "forbidden")
	putIn(t, private, "forbidden", 1, 1<<20)
	put(t, "large", 1, 65<<20) // two copies exceed the limit in values
	c := claim{name: "forbidden", annotations: fmt.Sprintf("shardwell.io/uri: 's3://%s/%s'", private, unique("forbidden"))}
	apply(t, strings.Join([]string{
		datasetYAML(private, "forbidden", ""), datasetYAML(bucket, "large", "warm: {everyNode: true}"),
		c.yaml(), c.reader(nil).yaml(),
	}, "---"), asUser)
	waitEvent(t, c.uri(), "ProvisioningFailed", "allowNodeIdentity")
	for name, cause := range map[string]string{"forbidden": "allowNodeIdentity", "large": "limit"} {
		waitEvent(t, datasetURI(users, name), cause)
		waitField(t, datasetURI(users, name), readyStatus, "False")
		wantOriginBytes(t, name, 0)
	}

	_, err := run(datasetYAML(bucket, "invalid", "warm: {replicas: 2, everyNode: true}"), "kubectl", asUser, "apply", "-f", "-")
	if err == nil || !strings.Contains(err.Error(), "only one of replicas and everyNode") {
		t.Errorf("applying an invalid Dataset: error = %v", err)
	}
	_, err = run("", "kubectl", asUser, "-n", users, "patch", "dataset/large", "--subresource=status", "--type=merge", "-p", `{"status":{"bytes":1}}`)
	if err == nil || !strings.Contains(err.Error(), "Forbidden") {
		t.Errorf("writing a status: error = %v", err)
	}
}

// The Secret of a COSI BucketAccess supplies the bucket and keys of a Dataset and its volume.
func TestCOSISecret(t *testing.T) {
	t.Parallel()
	private := privateBucket(t, "cosi")
	f := putIn(t, private, "cosi", 2, 1<<20)
	allow(t, private, "second")
	grantSecret(t, "cosi", "controller")
	apply(t, fmt.Sprintf(`
apiVersion: v1
kind: Secret
metadata: {name: cosi}
stringData:
  BucketInfo: |
    {"metadata": {"name": "bc-1"}, "spec": {"bucketName": %q, "authenticationType": "KEY", "protocols": ["s3"],
     "secretS3": {"endpoint": %q, "region": %q, "accessKeyID": "second", "accessSecretKey": %q}}}
---
apiVersion: shardwell.io/v1alpha1
kind: Dataset
metadata: {name: cosi}
spec: {source: {prefix: %s}, credentials: {secretName: cosi}}
`, private, env.origin.Endpoint(), origin.Region, accounts["second"], unique("cosi")), asUser, "-n", users)
	waitField(t, datasetURI(users, "cosi"), readyStatus, "True")
	runPods(t, pod{name: "cosi", script: f.check("/data"), volume: datasetVolume("cosi", "nodePublishSecretRef: {name: cosi}")})
	wantOriginBytes(t, "cosi", 2<<20)
}

// A Dataset that loses cached data is not Ready, and labels no node, until the data is reloaded.
func TestDatasetLosesData(t *testing.T) {
	uri := datasetURI(users, "lost")
	put(t, "lost", 4, 1<<20)
	apply(t, datasetYAML(bucket, "lost", "warm: {everyNode: true}"), asUser)
	waitField(t, uri, readyStatus, "True")
	labeled := "/api/v1/nodes?labelSelector=" + field(t, uri, "{.status.nodeLabel}")
	waitField(t, labeled, itemNames, "node-1 node-2")
	wantOriginBytes(t, "lost", 4<<20)

	gate := blockReads(t, "lost/part-0001.bin")
	for _, n := range env.kube.Workers {
		// A running daemon could still serve the deleted files that it has open.
		signalContainer(t, n, containerID(t, n, "node", "node"), "SIGSTOP")
		_, err := runOn(n, "", "find", "/var/lib/shardwell/cache/objects", "-type", "f", "-delete")
		must(t, err)
	}
	for _, n := range env.kube.Workers {
		killContainer(t, n, "node", "node")
	}
	rollOut(t)
	eventually(t, "the nodes reload the data", gate.reached.Load)
	waitField(t, uri, readyStatus, "False")
	waitField(t, labeled, itemNames, "")
	gate.open()
	waitField(t, uri, readyStatus, "True")
}

// A warm-up survives SIGKILL of the controller without loading anything twice. While no
// controller runs, new Pods can mount and read a Dataset, and the user can delete it.
func TestControllerIsKilled(t *testing.T) {
	const name, n, size = "interrupted", 8, 2 << 20
	uri, dataset := datasetURI(users, name), datasetYAML(bucket, name, "warm: {replicas: 2, pin: true}")
	f := put(t, name, n, size)
	gate := blockReads(t, name+"/part-0005.bin")
	apply(t, dataset, asUser)
	eventually(t, "the warm-up is partly done", func() bool { return gate.reached.Load() && requests(name).Bytes() > 0 })
	waitField(t, uri, readyStatus, "False")
	killContainer(t, env.kube.Workers[1], "controller", "controller")
	gate.open()
	waitField(t, uri, readyStatus+" {.status.cachedPercent} {.status.nodes}", "True 100 2")
	wantOriginBytes(t, name, n*size)

	kubectl(t, "-n", system, "scale", "deployment/shardwell-controller", "--replicas=0")
	t.Cleanup(func() { kubectl(t, "-n", system, "scale", "deployment/shardwell-controller", "--replicas=1") })
	waitField(t, componentPods("controller", env.kube.Workers[1]), itemNames, "")
	runPods(t, onEachNode(pod{name: name, script: f.check("/data"), volume: datasetVolume(name, "")})...)
	wantOriginBytes(t, name, n*size)
	remove(t, dataset, asUser)
}

// With the zones of their labels, the workers have separate caches. A Dataset covers the zones of the nodes that
// it selects, each zone takes one copy from the origin, and no data passes between them.
func TestZones(t *testing.T) {
	t.Cleanup(func() { upgrade(t) })
	upgrade(t, "--set-json", "'extraEnv=[]'")
	first, second := env.kube.Workers[0], env.kube.Workers[1]
	for _, node := range env.kube.Workers {
		waitStatus(t, node, "the members have the zones of their labels", func(s status) bool {
			return len(s.Members) == 2 && s.Members[0].Zone == first.Zone && s.Members[1].Zone == second.Zone
		})
	}
	const name, n, size = "zones", 8, 1 << 20
	const progress = readyStatus + " {.status.zones[*].name} {.status.zones[*].percent}"
	f := put(t, name, n, size)
	selector := fmt.Sprintf("warm: {nodeSelector: {matchLabels: {kubernetes.io/hostname: %s}}}", first.Name)
	apply(t, datasetYAML(bucket, name, selector), asUser)
	waitField(t, datasetURI(users, name), progress, "True "+first.Zone+" 100")
	for i, reader := range onEachNode(pod{name: name, script: f.check("/data"), volume: datasetVolume(name, "")}) {
		runPods(t, reader)
		wantOriginBytes(t, name, int64(i+1)*n*size)
	}

	put(t, "all-zones", n, size)
	apply(t, datasetYAML(bucket, "all-zones", ""), asUser)
	waitField(t, datasetURI(users, "all-zones"), progress, "True "+first.Zone+" "+second.Zone+" 100 100")
	wantOriginBytes(t, "all-zones", 2*n*size)
	for _, node := range env.kube.Workers {
		s := waitStatus(t, node, "the daemon responds", func(status) bool { return true })
		if s.Bytes.CrossZone != 0 || s.Bytes.FetchedFromPeers != 0 {
			t.Errorf("%s has fetched data from the other zone: %+v", node.Name, s.Bytes)
		}
	}
}
