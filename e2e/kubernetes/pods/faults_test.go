package pods_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/shardwell/shardwell/e2e/kubernetes/kube"
)

// A reader is a Pod that verifies a dataset in a loop and logs one line per round.
type reader struct{ pod }

// keepReading starts a reader and waits for a complete round.
func keepReading(t *testing.T, name, prefix string, f files, attributes ...string) reader {
	t.Helper()
	return keepReadingAs(t, pod{name: name, volume: inline(prefix, attributes...)}, f)
}

// keepReadingAs is like keepReading for a custom Pod.
func keepReadingAs(t *testing.T, p pod, f files) reader {
	t.Helper()
	p.mount = "mountPath: /data, readOnly: true, mountPropagation: HostToContainer"
	p.mounts, p.volumes = "{name: tmp, mountPath: /tmp}", "{name: tmp, emptyDir: {}}"
	if p.script == "" {
		p.script = "while :; do\n" + f.check("/data") + "cd /; sleep 0.2; done"
	}
	r := reader{create(t, p)}
	r.readMore(t)
	return r
}

// rounds returns the number of completed rounds.
func (r reader) rounds() int { return strings.Count(r.log(), "verified") }

// readMore waits for a round that started after the call.
func (r reader) readMore(t *testing.T) {
	t.Helper()
	before := r.rounds()
	eventually(t, "pod "+r.name+" completes a round", func() bool {
		if now := phase(t, r.pod); now == "Failed" {
			fail(t, "pod %s failed: %s", r.name, r.log())
		}
		return r.rounds() > before+1 // skip the round in progress
	})
}

// end checks that the reader still runs and deletes it. A reader exits on its first error and is
// never restarted.
func (r reader) end(t *testing.T) {
	t.Helper()
	r.readMore(t)
	remove(t, r.yaml(), "--wait=false")
}

// waitUnmounted waits until the Pod has no mounts.
func waitUnmounted(t *testing.T, uid string) {
	t.Helper()
	eventually(t, "the mounts of pod "+uid+" are removed", func() bool { return !strings.Contains(mounts(t), uid) })
}

// A missing bucket produces an event. The Pod starts once the bucket exists.
func TestNoSuchBucket(t *testing.T) {
	t.Parallel()
	later := unique("later")
	apply(t, secret("later", env.origin.AccessKey, env.origin.SecretKey))
	p := create(t, pod{name: "no-bucket", script: "true", volume: inBucket(later, withSecret("x", "later"))})
	waitEvent(t, p.uri(), "FailedMount", "no such bucket", "s3://"+later+"/"+unique("x"))
	must(t, makeBucket(t.Context(), later))
	putIn(t, later, "x", 1, 1)
	waitEnd(t, p)
}

func TestUnknownAttribute(t *testing.T) {
	t.Parallel()
	p := create(t, pod{name: "attribute", script: "true", volume: inline("x", "cachePolcy: lru")})
	waitEvent(t, p.uri(), "FailedMount", "cachePolcy")
}

// The DaemonSets avoid control-plane nodes. A missing driver produces an event, and the Pod starts
// once the driver runs.
func TestMissingDriver(t *testing.T) {
	const label = "node-role.kubernetes.io/control-plane"
	f := put(t, "missing", 2, 1<<20)
	kubectl(t, "label", "node", env.node.Name, label+"=")
	restore := sync.OnceFunc(func() {
		kubectl(t, "label", "node", env.node.Name, label+"-")
		rollOut(t)
	})
	t.Cleanup(restore)
	for _, component := range []string{"node", "keeper"} {
		waitField(t, componentPods(component, env.node), itemNames, "")
	}
	p := create(t, pod{name: "no-driver", script: f.check("/data"), volume: inline("missing")})
	waitEvent(t, p.uri(), "FailedMount", "csi.shardwell.io")
	restore()
	waitEnd(t, p)
}

// A misconfigured daemon logs one line and produces an event. The Pod starts once it is fixed.
func TestMissingDaemon(t *testing.T) {
	f := put(t, "daemon", 2, 1<<20)
	restore := sync.OnceFunc(func() { upgrade(t) })
	t.Cleanup(restore)
	must(t, helmUpgrade("--wait=hookOnly", "--skip-schema-validation", "--set", "config.consistency=sometimes"))
	eventually(t, "the daemon logs the invalid option", func() bool {
		output, _ := env.kube.Get(core(system, "pods/"+podsOf(t, "node", "metadata.name")+"/log?container=node"))
		return strings.Contains(output, `"sometimes"`) && strings.Count(strings.TrimSpace(output), "\n") == 0
	})
	p := create(t, pod{name: "no-daemon", script: f.check("/data"), volume: inline("daemon")})
	waitEvent(t, p.uri(), "FailedMount", "daemon")
	restore()
	waitEnd(t, p)
}

// An origin outage produces an event. The Pod starts once the origin recovers.
func TestOriginOutage(t *testing.T) {
	f := put(t, "away", 2, 1<<20)
	if err := env.origin.Stop(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = env.origin.Resume() })
	p := create(t, pod{name: "origin-away", script: f.check("/data"), volume: inline("away")})
	waitEvent(t, p.uri(), "FailedMount", env.origin.Host.IP)
	if err := env.origin.Resume(); err != nil {
		t.Fatal(err)
	}
	waitEnd(t, p)
}

// Readers survive a kubelet crash, and Pods deleted during it are cleaned up.
func TestKubeletRestarts(t *testing.T) {
	f := put(t, "kubelet", 4, 2<<20)
	r, victim := keepReading(t, "kubelet-a", "kubelet", f), keepReading(t, "kubelet-b", "kubelet", f)
	uid := victim.uid(t)
	restart(t, env.node, func() {
		kubectl(t, "-n", users, "delete", "pod", victim.name, "--wait=false")
		r.readWithout(t, kube.Kubelet)
	}, kube.Kubelet)
	waitUnmounted(t, uid)
	r.end(t)
}

// restart kills components, calls meanwhile, and restarts them in order.
func restart(t *testing.T, n *kube.Node, meanwhile func(), components ...string) {
	t.Helper()
	for _, c := range components {
		if err := n.KillComponent(t.Context(), c); err != nil {
			t.Fatal(err)
		}
	}
	meanwhile()
	for _, c := range components {
		if err := n.StartComponent(t.Context(), c); err != nil {
			t.Fatal(err)
		}
	}
	waitField(t, "/api/v1/nodes/"+env.node.Name, readyStatus, "True")
}

// readWithout is like readMore but reads the log file directly, because a component is down.
func (r reader) readWithout(t *testing.T, component string) {
	t.Helper()
	count := func() int {
		out, err := runOn(env.node, "", "bash", "-c", fmt.Sprintf("cat /var/log/pods/%s_%s_*/c/*.log", r.namespace(), r.name))
		if err != nil {
			t.Fatal(err)
		}
		return strings.Count(out, "verified")
	}
	before := count()
	eventually(t, "pod "+r.name+" completes a round without "+component, func() bool { return count() > before+1 })
}

func TestContainerdRestarts(t *testing.T) {
	r := keepReading(t, "containerd", "containerd", put(t, "containerd", 4, 2<<20))
	restart(t, env.node, func() {}, kube.Containerd)
	r.end(t)
}

func TestControlPlaneRestarts(t *testing.T) {
	r := keepReading(t, "control-plane", "plane", put(t, "plane", 4, 2<<20))
	restart(t, env.kube.Control, func() { r.readWithout(t, kube.APIServer) }, kube.Etcd, kube.APIServer)
	r.end(t)
}

// A Pod that is blocked on the origin can be deleted.
func TestDeletionDuringRead(t *testing.T) {
	f := put(t, "stuck", 2, 8<<20)
	gate := blockReads(t, "stuck/part-0000.bin")
	p := create(t, pod{name: "stuck", script: f.check("/data"), volume: inline("stuck")})
	waitReady(t, p)
	eventually(t, "the read waits for the origin", gate.reached.Load)
	uid := p.uid(t)
	kubectl(t, "-n", users, "delete", "pod", p.name, "--timeout=90s")
	waitUnmounted(t, uid)
	gate.open()
	runPods(t, pod{name: "not-stuck", script: f.check("/data"), volume: inline("stuck")})
}

// Concurrent Pods on both nodes fetch the dataset from the origin once.
func TestManyPods(t *testing.T) {
	t.Parallel()
	f := put(t, "many", 4, 2<<20)
	var pods []pod
	for i := range repetitions(5, 50) {
		pods = append(pods, onEachNode(pod{name: fmt.Sprint("many-", i), script: f.check("/data"), volume: inline("many")})...)
	}
	runPods(t, pods...)
	wantOriginBytes(t, "many", 4*2<<20)
}

// After a node crash, Pods restart and read from the cache.
func TestNodeRestarts(t *testing.T) {
	f := put(t, "power", 4, 4<<20)
	p := pod{name: "power", volume: inline("power"), script: "while :; do\n" + f.check("/data") + "cd /; sleep 0.2; done"}
	always := strings.Replace(p.yaml(), "restartPolicy: Never", "restartPolicy: Always", 1)
	apply(t, always)
	waitReady(t, p)
	r := reader{p}
	r.readMore(t)
	must(t, env.node.Stop())
	must(t, env.node.Start())
	eventually(t, "the Pod runs again", func() bool {
		return field(t, p.uri(), "{.status.containerStatuses[0].restartCount}") != "0" && r.rounds() > 1
	})
	wantOriginBytes(t, "power", 4*4<<20)
	rollOut(t)
}
