package pods_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/shardwell/shardwell/e2e/kubernetes/kube"
)

const daemonSet = "/apis/apps/v1/namespaces/" + system + "/daemonsets/shardwell"

// defaultRollout restores the chart's value, which the tests otherwise raise to save time.
const defaultRollout = "--set-string=updateStrategy.rollingUpdate.maxUnavailable=10%"

// A rule is granted and revoked while the same containers keep running.
func TestPolicyIsReloaded(t *testing.T) {
	private := privateBucket(t, "granted")
	f := putIn(t, private, "granted", 2, 1<<20)
	containers := func() string {
		return field(t, core(system, "pods?labelSelector=app.kubernetes.io/component=node"),
			"{.items[*].status.containerStatuses[*].containerID}")
	}
	reloads := func() int {
		log, _ := env.kube.Get(core(system, "pods/"+podsOf(t, "node", "metadata.name")+"/log?container=csi"))
		return strings.Count(log, "reloaded the tenant policy")
	}
	change := func(args ...string) {
		before := reloads()
		upgrade(t, args...)
		eventually(t, "the driver reloads its policy", func() bool { return reloads() > before })
	}
	before := containers()
	p := pod{name: "not-granted", script: f.check("/data"), volume: inBucket(private, inline("granted"))}
	waitEvent(t, create(t, p).uri(), "FailedMount", "allowNodeIdentity")

	revoke := sync.OnceFunc(func() { change() })
	t.Cleanup(revoke)
	change(fmt.Sprintf(`--set-json 'csi.config.allowNodeIdentity=["%s=s3://%s/"]'`, users, private))
	p.name = "granted"
	runPods(t, p)

	revoke()
	p.name = "revoked-rule"
	waitEvent(t, create(t, p).uri(), "FailedMount", "allowNodeIdentity")
	if after := containers(); after != before {
		t.Errorf("the containers changed from %s to %s", before, after)
	}
}

// A NotReady node uses up 10% of two nodes, but the other node is still upgraded.
func TestRolloutPassesNotReadyNode(t *testing.T) {
	must(t, env.node.KillComponent(t.Context(), kube.Kubelet))
	t.Cleanup(func() {
		must(t, env.node.StartComponent(context.Background(), kube.Kubelet))
		waitField(t, "/api/v1/nodes/"+env.node.Name, readyStatus, "True")
		upgrade(t)
	})
	waitField(t, daemonSet, "{.status.numberUnavailable}", "1")
	must(t, helmUpgrade("--wait=hookOnly", defaultRollout, "--set", "terminationGracePeriodSeconds=46"))
	waitField(t, componentPods("node", env.kube.Workers[1]),
		"{range .items[*]}{.spec.terminationGracePeriodSeconds} "+readyStatus+"{end}", "46 True")
}

// A Pod whose daemon hangs gets an event.
func TestVolumeHealthEvent(t *testing.T) {
	put(t, "health", 1, 1<<20)
	p := create(t, pod{name: "health", script: "exec sleep 3600", volume: inline("health")})
	waitReady(t, p)
	daemon := containerID(t, env.node, "node", "node")
	signalContainer(t, env.node, daemon, "SIGSTOP")
	t.Cleanup(func() {
		signalContainer(t, env.node, daemon, "SIGCONT")
		rollOut(t)
	})
	waitEvent(t, p.uri(), "DaemonUnreachable", unique("health"))
}

// A volume writes to a host directory, staging has its own, and the console requires its password.
func TestHostDirectoriesAndConsole(t *testing.T) {
	const shared, staging, console = "/var/lib/shardwell/shared", "/var/lib/shardwell/own-staging", "127.0.0.1:7952"
	for _, n := range env.kube.Workers {
		_, err := runOn(n, "", "mkdir", "-p", shared)
		must(t, err)
	}
	apply(t, "{apiVersion: v1, kind: Secret, metadata: {name: console, namespace: shardwell}, "+
		"stringData: {password: password-of-the-console}}")
	t.Cleanup(func() { upgrade(t) })
	upgrade(t, "--set-json", fmt.Sprintf(`'origin.dirs=[{"path": %q, "writable": true}]'`, shared),
		"--set-json", fmt.Sprintf(`'csi.config.allowNodeWrites=["%s=file://%s"]'`, users, shared),
		"--set", "config.stagingDir="+staging+",config.consoleBind="+console+",console.passwordSecret=console")

	logs := runPods(t, pod{
		name: "host-writer", script: "set -e; cd /data\n" + writeFile(unique("saved")), mount: "mountPath: /data",
		volume: fmt.Sprintf(`{name: data, csi: {driver: csi.shardwell.io, volumeAttributes: {uri: "file://%s", writable: "true"}}}`, shared),
	})
	sum, err := runOn(env.node, "", "sh", "-c", "cd "+shared+" && sha256sum "+unique("saved"))
	if err != nil || sum != logs["host-writer"] {
		t.Errorf("the host has %q, %v; the Pod wrote %q", sum, err, logs["host-writer"])
	}
	if entries, err := runOn(env.node, "", "ls", "-A", staging); err != nil || entries == "" {
		t.Errorf("the staging directory is unused: %v", err)
	}
	for password, want := range map[string]string{"password-of-the-console": "200", "wrong": "401"} {
		got, err := runOn(env.node, "", "curl", "-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}",
			"-u", "admin:"+password, "http://"+console)
		if got != want {
			t.Errorf("console with password %q: status %s, %v; want %s", password, got, err, want)
		}
	}
}

// A claim of a class with allowedTopologies can be used only in those zones.
func TestAllowedTopologies(t *testing.T) {
	t.Parallel()
	outside, inside := env.kube.Workers[0], env.kube.Workers[1]
	f := put(t, "zonal", 2, 1<<20)
	apply(t, fmt.Sprintf(`
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: zonal}
provisioner: csi.shardwell.io
volumeBindingMode: WaitForFirstConsumer
allowedTopologies:
  - matchLabelExpressions: [{key: topology.kubernetes.io/zone, values: [%s, zone-without-nodes]}]
`, inside.Zone))
	c := claimFor(bucket, "zonal")
	c.class = "zonal"
	apply(t, c.yaml(), asUser)
	p := c.reader(f)
	p.node = inside.Name
	runPods(t, p)
	p.name = "zonal-outside"
	p.node = outside.Name
	waitEvent(t, create(t, p).uri(), "FailedScheduling", "PersistentVolume's node affinity")
}
