package pods_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/kubernetes/kube"
)

const controlSocket = "--control-socket=/run/shardwell/control.sock"

// twoReaders starts one reader that uses passthrough and one that reads through the daemon.
func twoReaders(t *testing.T, name string) []reader {
	t.Helper()
	f := put(t, name, 4, 3<<20)
	return []reader{keepReading(t, name+"-kernel", name, f), keepReading(t, name+"-daemon", name, f, "verifyReads: always")}
}

// readAll waits for a new round of every reader.
func readAll(t *testing.T, readers []reader) {
	t.Helper()
	for _, r := range readers {
		r.readMore(t)
	}
}

func endAll(t *testing.T, readers []reader) {
	t.Helper()
	for _, r := range readers {
		r.end(t)
	}
}

// status is a subset of `shardwell status --json`.
type status struct {
	Version, Keeper string
	Resuming        int
	Members         []struct{ Name, Address, Zone, Rack, State string }
	Mounts          []mountStatus
	Bytes           struct{ CrossZone, FetchedFromPeers int64 }
}

type mountStatus struct {
	URI, Identity, CachePolicy, Prefetch string
	QuotaBytes                           int64
}

// mount returns the mount of unique(prefix), or the zero value.
func (s status) mount(prefix string) mountStatus {
	for _, m := range s.Mounts {
		if strings.HasSuffix(strings.TrimSuffix(m.URI, "/"), "/"+unique(prefix)) {
			return m
		}
	}
	return mountStatus{}
}

// getStatus returns the status of a node's daemon. It can fail during a rollout.
func getStatus(n *kube.Node) (s status, err error) {
	text, err := runOn(n, "", env.tools.Shardwell, "status", "--json", controlSocket)
	if err != nil {
		return s, err
	}
	return s, json.Unmarshal([]byte(text), &s)
}

// waitStatus waits until the status of a node satisfies a condition.
func waitStatus(t *testing.T, n *kube.Node, what string, condition func(s status) bool) (s status) {
	t.Helper()
	var err error
	if !poll(func() bool { s, err = getStatus(n); return err == nil && condition(s) }) {
		fail(t, "timed out waiting until %s; status of %s: %+v, %v", what, n.Name, s, err)
	}
	return s
}

// componentPods returns the URI of a component's Pods on a node.
func componentPods(component string, n *kube.Node) string {
	return core(system, "pods?labelSelector=app.kubernetes.io/component="+component+"&fieldSelector=spec.nodeName="+n.Name)
}

// podsOf returns a JSONPath field of a component's Pods on env.node.
func podsOf(t *testing.T, component, path string) string {
	t.Helper()
	return field(t, componentPods(component, env.node), "{.items[*]."+path+"}")
}

// rollOut waits until both daemons are up to date, ready and in one cluster.
func rollOut(t *testing.T) {
	t.Helper()
	kubectl(t, "-n", system, "rollout", "status", "daemonset/shardwell", "--timeout="+waitTimeout.String())
	for _, n := range env.kube.Workers { // the rollout status can be stale
		waitField(t, componentPods("node", n), "{range .items[*]}"+readyStatus+"{end}", "True")
		waitStatus(t, n, "both members are alive", func(s status) bool {
			return len(s.Members) == 2 && s.Members[0].State == "alive" && s.Members[1].State == "alive"
		})
	}
}

// replaceDriver deletes the daemon's Pod on env.node and waits for its replacement.
func replaceDriver(t *testing.T) {
	t.Helper()
	kubectl(t, "-n", system, "delete", "pod", podsOf(t, "node", "metadata.name"), "--timeout=2m")
	rollOut(t)
}

func containerID(t *testing.T, n *kube.Node, component, name string) string {
	t.Helper()
	filter := fmt.Sprintf("[?(@.name==%q)].containerID}", name)
	return strings.TrimPrefix(field(t, componentPods(component, n),
		"{.items[*].status.initContainerStatuses"+filter+"{.items[*].status.containerStatuses"+filter), "containerd://")
}

func signalContainer(t *testing.T, n *kube.Node, id, signal string) {
	t.Helper()
	_, err := runOn(n, "", "ctr", "-n", "k8s.io", "tasks", "kill", "-s", signal, id)
	must(t, err)
}

// killContainer sends SIGKILL to a container of a component on n and waits for it to restart.
func killContainer(t *testing.T, n *kube.Node, component, name string) {
	t.Helper()
	before := containerID(t, n, component, name)
	signalContainer(t, n, before, "SIGKILL")
	eventually(t, "container "+name+" restarts", func() bool {
		now := containerID(t, n, component, name)
		return now != before && now != ""
	})
}

// Readers see no errors while the daemon's Pod is repeatedly replaced.
func TestDriverIsReplaced(t *testing.T) {
	readers := twoReaders(t, "replaced")
	for range repetitions(2, 20) {
		replaceDriver(t)
		readAll(t, readers)
	}
	endAll(t, readers)
}

func TestDaemonIsKilled(t *testing.T) {
	readers := twoReaders(t, "killed")
	for range repetitions(3, 10) {
		killContainer(t, env.node, "node", "node")
		readAll(t, readers)
	}
	endAll(t, readers)
}

// Readers survive replacement of the keeper followed by replacement of the daemon.
func TestKeeperIsReplaced(t *testing.T) {
	readers := twoReaders(t, "keeper")
	for range repetitions(1, 3) {
		before := podsOf(t, "keeper", "metadata.uid")
		kubectl(t, "-n", system, "delete", "pod", podsOf(t, "keeper", "metadata.name"), "--timeout=2m")
		eventually(t, "there is another keeper", func() bool {
			now := podsOf(t, "keeper", "metadata.uid")
			return now != "" && now != before
		})
		waitStatus(t, env.node, "the next keeper holds the mounts", func(s status) bool { return s.Keeper == "connected" })
		readAll(t, readers)
		replaceDriver(t)
		readAll(t, readers)
	}
	endAll(t, readers)
}

// With a sidecar keeper, mounts survive container restarts. After the Pod is replaced, the driver
// repairs them.
func TestSidecarKeeper(t *testing.T) {
	upgrade(t, "--set", "keeper.mode=Sidecar")
	t.Cleanup(func() { upgrade(t) })
	waitField(t, componentPods("keeper", env.node), itemNames, "")
	readers := twoReaders(t, "sidecar")
	for _, name := range []string{"node", "keeper", "node"} {
		killContainer(t, env.node, "node", name)
		waitStatus(t, env.node, "the keeper holds the mounts", func(s status) bool { return s.Keeper == "connected" && s.Resuming == 0 })
		readAll(t, readers)
	}
	endAll(t, readers)

	f := put(t, "sidecar-pod", 2, 1<<20)
	retrying := keepReadingAs(t, pod{
		name: "sidecar-retrying", volume: inline("sidecar-pod"),
		script: "cat > /tmp/check <<'CHECK'\n" + f.check("/data") + "CHECK\n" + "while :; do sh /tmp/check 2>/dev/null || echo broken; sleep 0.2; done",
	}, f)
	replaceDriver(t)
	waitEvent(t, retrying.uri(), "MountRecreated")
	retrying.end(t)
}
