package pods_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/kubernetes/kube"
	"github.com/shardwell/shardwell/e2e/origin"
)

// started is a Pod that has been created.
type started struct{ pod }

// begin creates a Pod.
func begin(t *testing.T, p pod) started {
	t.Helper()
	apply(t, p.yaml())
	return started{p}
}

// waitEvent waits for a Pod event that contains all the words.
func (s started) waitEvent(t *testing.T, words ...string) {
	t.Helper()
	eventually(t, fmt.Sprintf("an event of pod %s with %q", s.name, words), func() bool {
		for line := range strings.Lines(events(t, s.name)) {
			all := true
			for _, word := range words {
				all = all && strings.Contains(line, word)
			}
			if all {
				return true
			}
		}
		return false
	})
}

// A reader is a Pod that verifies a dataset in a loop and logs one line per round.
type reader struct{ started }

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
		p.script = "until [ -e /tmp/end ]; do\n" + f.check("/data") + "cd /; sleep 0.2; done"
	}
	r := reader{begin(t, p)}
	waitReady(t, p)
	r.readMore(t)
	return r
}

// rounds returns the number of completed rounds.
func (r reader) rounds(t *testing.T) int {
	t.Helper()
	out, _ := run("", "kubectl", "-n", r.namespace(), "logs", r.name)
	return strings.Count(out, "all right")
}

// readMore waits for a round that started after the call.
func (r reader) readMore(t *testing.T) {
	t.Helper()
	before := r.rounds(t)
	eventually(t, "pod "+r.name+" completes a round", func() bool {
		if now := phase(t, r.pod); now == "Failed" {
			fail(t, "pod %s failed: %s", r.name, kubectl(t, "-n", r.namespace(), "logs", r.name))
		}
		return r.rounds(t) > before+1 // skip the round in progress
	})
}

// end stops the reader and checks that it succeeded without restarts.
func (r reader) end(t *testing.T) {
	t.Helper()
	kubectl(t, "-n", r.namespace(), "exec", r.name, "--", "touch", "/tmp/end")
	waitEnd(t, r.pod)
	if n := kubectl(t, "-n", r.namespace(), "get", "pod", r.name, "-o", "jsonpath={.status.containerStatuses[0].restartCount}"); n != "0" {
		t.Errorf("pod %s was restarted %s times", r.name, n)
	}
}

func (s started) uid(t *testing.T) string {
	t.Helper()
	return kubectl(t, "-n", s.namespace(), "get", "pod", s.name, "-o", "jsonpath={.metadata.uid}")
}

// waitUnmounted waits until the Pod has no mounts.
func waitUnmounted(t *testing.T, uid string) {
	t.Helper()
	eventually(t, "the mounts of pod "+uid+" are removed", func() bool { return !strings.Contains(mounts(t), uid) })
}

// A missing bucket produces an event. The Pod starts once the bucket exists.
func TestNoSuchBucket(t *testing.T) {
	p := begin(t, pod{name: "no-bucket", script: "true", volume: strings.Replace(inline("x"), "bucketName: "+bucket, "bucketName: later", 1)})
	p.waitEvent(t, "FailedMount", "no such bucket", "s3://later/x")
	if err := w.origin.MakeBucket(t.Context(), "later"); err != nil {
		t.Fatal(err)
	}
	if _, err := w.origin.PutBytes(t.Context(), "later", "x/y", []byte("z")); err != nil {
		t.Fatal(err)
	}
	waitEnd(t, p.pod)
}

func TestUnknownAttribute(t *testing.T) {
	p := begin(t, pod{name: "attribute", script: "true", volume: inline("x", "cachePolcy: lru")})
	p.waitEvent(t, "FailedMount", "cachePolcy")
}

// A missing driver produces an event. The Pod starts once the driver runs.
func TestMissingDriver(t *testing.T) {
	f := put(t, "missing", 2, 1<<20)
	kubectl(t, "-n", system, "patch", "daemonset", "shardwell", "--type=merge", "-p", `{"spec":{"template":{"spec":{"nodeSelector":{"no":"such"}}}}}`)
	restore := func() {
		kubectl(t, "-n", system, "patch", "daemonset", "shardwell", "--type=json", "-p", `[{"op":"remove","path":"/spec/template/spec/nodeSelector"}]`)
		kubectl(t, "-n", system, "rollout", "status", "daemonset/shardwell", "--timeout=3m")
	}
	restored := false
	t.Cleanup(func() {
		if !restored {
			restore()
		}
	})
	eventually(t, "the driver's Pod is deleted", func() bool {
		return kubectl(t, "-n", system, "get", "pods", "-l", "app.kubernetes.io/component=node", "-o", "name") == ""
	})
	p := begin(t, pod{name: "no-driver", script: f.check("/data"), volume: inline("missing")})
	p.waitEvent(t, "FailedMount", "csi.shardwell.io")
	restore()
	restored = true
	waitEnd(t, p.pod)
}

// A misconfigured daemon logs one line and produces an event. The Pod starts once it is fixed.
func TestMissingDaemon(t *testing.T) {
	f := put(t, "daemon", 2, 1<<20)
	restore := sync.OnceFunc(func() { upgrade(t) })
	t.Cleanup(restore)
	if err := helm("upgrade", "--wait=hookOnly", "--set", "config.consistency=sometimes"); err != nil {
		fail(t, "%v", err)
	}
	eventually(t, "the daemon logs the invalid option", func() bool {
		output, _ := run("", "kubectl", "-n", system, "logs", "daemonset/shardwell", "-c", "node")
		return strings.Contains(output, `"sometimes"`) && strings.Count(strings.TrimSpace(output), "\n") == 0
	})
	p := begin(t, pod{name: "no-daemon", script: f.check("/data"), volume: inline("daemon")})
	p.waitEvent(t, "FailedMount", "daemon")
	restore()
	waitEnd(t, p.pod)
}

// An origin outage produces an event. The Pod starts once the origin recovers.
func TestOriginOutage(t *testing.T) {
	f := put(t, "away", 2, 1<<20)
	if err := w.origin.Stop(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = w.origin.Resume() })
	p := begin(t, pod{name: "origin-away", script: f.check("/data"), volume: inline("away")})
	p.waitEvent(t, "FailedMount", w.origin.Host.IP)
	if err := w.origin.Resume(); err != nil {
		t.Fatal(err)
	}
	waitEnd(t, p.pod)
}

// Readers survive a kubelet crash, and Pods deleted during it are cleaned up.
func TestKubeletRestarts(t *testing.T) {
	f := put(t, "kubelet", 4, 2<<20)
	r, victim := keepReading(t, "kubelet-a", "kubelet", f), keepReading(t, "kubelet-b", "kubelet", f)
	uid := victim.uid(t)
	restart(t, func() {
		kubectl(t, "-n", users, "delete", "pod", victim.name, "--wait=false")
		r.readWithout(t, kube.Kubelet)
	}, kube.Kubelet)
	waitUnmounted(t, uid)
	r.readMore(t)
	r.end(t)
}

// restart kills components, calls meanwhile, and restarts them in order.
func restart(t *testing.T, meanwhile func(), components ...string) {
	t.Helper()
	for _, c := range components {
		if err := w.node.KillComponent(t.Context(), c); err != nil {
			t.Fatal(err)
		}
	}
	meanwhile()
	for _, c := range components {
		if err := w.node.StartComponent(t.Context(), c); err != nil {
			t.Fatal(err)
		}
	}
	eventually(t, "the node is ready", func() bool {
		out, err := run("", "kubectl", "get", "node", kube.NodeName, "-o", `jsonpath={.status.conditions[?(@.type=="Ready")].status}`)
		return err == nil && out == "True"
	})
}

// readWithout is like readMore but reads the log file directly, because a component is down.
func (r reader) readWithout(t *testing.T, component string) {
	t.Helper()
	count := func() int {
		out, err := run("", "bash", "-c", fmt.Sprintf("cat /var/log/pods/%s_%s_*/c/*.log", r.namespace(), r.name))
		if err != nil {
			t.Fatal(err)
		}
		return strings.Count(out, "all right")
	}
	before := count()
	eventually(t, "pod "+r.name+" completes a round without "+component, func() bool { return count() > before+1 })
}

func TestContainerdRestarts(t *testing.T) {
	r := keepReading(t, "containerd", "containerd", put(t, "containerd", 4, 2<<20))
	restart(t, func() { time.Sleep(time.Second) }, kube.Containerd)
	r.readMore(t)
	r.end(t)
}

func TestControlPlaneRestarts(t *testing.T) {
	r := keepReading(t, "control-plane", "plane", put(t, "plane", 4, 2<<20))
	restart(t, func() { r.readWithout(t, kube.APIServer) }, kube.Etcd, kube.APIServer)
	r.readMore(t)
	r.end(t)
}

// A Pod that is blocked on the origin can be deleted.
func TestDeletionDuringRead(t *testing.T) {
	f := put(t, "stuck", 2, 8<<20)
	release := make(chan struct{})
	restore := sync.OnceFunc(func() {
		w.origin.SetFault(nil)
		close(release)
	})
	t.Cleanup(restore)
	w.origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpGet && strings.HasPrefix(r.Key, "stuck/") {
			return &origin.Fault{Hang: release}
		}
		return nil
	})
	p := begin(t, pod{name: "stuck", script: f.check("/data"), volume: inline("stuck")})
	waitReady(t, p.pod)
	eventually(t, "the read waits for the origin", func() bool { return w.origin.Open() > 0 })
	uid := p.uid(t)
	kubectl(t, "-n", users, "delete", "pod", p.name, "--timeout=90s")
	waitUnmounted(t, uid)
	restore()
	runPods(t, pod{name: "not-stuck", script: f.check("/data"), volume: inline("stuck")})
}

// Fifty concurrent Pods fetch the dataset from the origin once.
func TestFiftyPods(t *testing.T) {
	const n = 50
	f := put(t, "fifty", 4, 2<<20)
	w.origin.Reset()
	var pods []pod
	for i := range n {
		pods = append(pods, pod{name: fmt.Sprintf("fifty-%02d", i), script: f.check("/data"), volume: inline("fifty")})
	}
	at := time.Now()
	runPods(t, pods...)
	t.Logf("%d Pods read %d files each within %.1f s of being made", n, len(f), time.Since(at).Seconds())
	if got, want := w.origin.Requests().Of(origin.OpGet).Bytes(), int64(4*2<<20); got != want {
		t.Errorf("the origin sent %d bytes, want %d", got, want)
	}
}

// After a node crash, Pods restart and read from the cache.
func TestNodeRestarts(t *testing.T) {
	f := put(t, "power", 4, 4<<20)
	p := pod{name: "power", volume: inline("power"), script: "while :; do\n" + f.check("/data") + "cd /; sleep 0.2; done"}
	always := strings.Replace(p.yaml(), "restartPolicy: Never", "restartPolicy: Always", 1)
	apply(t, always)
	waitReady(t, p)
	r := reader{started{p}}
	r.readMore(t)
	if err := w.node.Stop(); err != nil {
		t.Fatal(err)
	}
	w.origin.Reset()
	if err := w.node.Start(); err != nil {
		t.Fatal(err)
	}
	if err := w.node.Reach(w.origin.Host); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the Pod runs again", func() bool {
		return kubectl(t, "-n", users, "get", "pod", p.name, "-o", "jsonpath={.status.containerStatuses[0].restartCount}") != "0" && r.rounds(t) > 1
	})
	if got := w.origin.Requests().Of(origin.OpGet).Bytes(); got != 0 {
		t.Errorf("the origin sent %d bytes again", got)
	}
	kubectl(t, "-n", system, "rollout", "status", "daemonset/shardwell", "--timeout=3m")
}
