package pods_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

const replacements = 20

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
	Mounts          []struct{ URI, Dir, Identity string }
}

// getStatus returns the daemon's status. It can fail during a rollout.
func getStatus() (s status, err error) {
	text, err := run("", "kubectl", "-n", system, "exec", "daemonset/shardwell", "-c", "node", "--", "shardwell", "status", "--json")
	if err != nil {
		return s, err
	}
	return s, json.Unmarshal([]byte(text), &s)
}

// waitStatus waits until the status satisfies a condition.
func waitStatus(t *testing.T, what string, is func(s status) bool) status {
	t.Helper()
	var last status
	eventually(t, what, func() bool {
		s, err := getStatus()
		last = s
		return err == nil && is(s)
	})
	return last
}

// podsOf returns a JSONPath field of a component's Pods.
func podsOf(t *testing.T, component, field string) string {
	t.Helper()
	return kubectl(t, "-n", system, "get", "pods", "-l", "app.kubernetes.io/component="+component, "-o", "jsonpath={.items[*]."+field+"}")
}

// rollOut waits until the daemon's Pod is up to date and ready.
func rollOut(t *testing.T) {
	t.Helper()
	kubectl(t, "-n", system, "rollout", "status", "daemonset/shardwell", "--timeout="+waitTimeout.String())
	eventually(t, "the daemon's Pod is ready", func() bool { // the rollout status can be stale
		return podsOf(t, "node", `status.conditions[?(@.type=="Ready")].status`) == "True"
	})
}

// replaceDriver deletes the daemon's Pod and waits for its replacement.
func replaceDriver(t *testing.T) {
	t.Helper()
	kubectl(t, "-n", system, "delete", "pods", "-l", "app.kubernetes.io/component=node", "--timeout=2m")
	rollOut(t)
}

// killContainer kills a container in the daemon's Pod and waits for it to restart.
func killContainer(t *testing.T, name string) {
	t.Helper()
	id := func() string {
		one := fmt.Sprintf("[?(@.name==%q)].containerID}", name)
		return strings.TrimPrefix(kubectl(t, "-n", system, "get", "pods", "-l", "app.kubernetes.io/component=node", "-o",
			"jsonpath={.items[*].status.initContainerStatuses"+one+"{.items[*].status.containerStatuses"+one), "containerd://")
	}
	before := id()
	if _, err := run("", "ctr", "-n", "k8s.io", "tasks", "kill", "-s", "SIGKILL", before); err != nil {
		fail(t, "container %s: %v", name, err)
	}
	eventually(t, "another container "+name+" is there", func() bool { now := id(); return now != before && now != "" })
}

// Readers see no errors while the daemon's Pod is repeatedly replaced.
func TestDriverIsReplaced(t *testing.T) {
	readers := twoReaders(t, "replaced")
	for range replacements {
		replaceDriver(t)
		readAll(t, readers)
	}
	endAll(t, readers)
}

func TestDaemonIsKilled(t *testing.T) {
	readers := twoReaders(t, "killed")
	for range 3 { // the kubelet's restart backoff grows each time
		killContainer(t, "node")
		readAll(t, readers)
	}
	endAll(t, readers)
}

// Readers survive replacement of the keeper followed by replacement of the daemon.
func TestKeeperIsReplaced(t *testing.T) {
	readers := twoReaders(t, "keeper")
	for range 3 {
		before := podsOf(t, "keeper", "metadata.uid")
		kubectl(t, "-n", system, "delete", "pods", "-l", "app.kubernetes.io/component=keeper", "--timeout=2m")
		eventually(t, "there is another keeper", func() bool {
			now := podsOf(t, "keeper", "metadata.uid")
			return now != "" && now != before
		})
		waitStatus(t, "the next keeper holds the mounts", func(s status) bool { return s.Keeper == "connected" })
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
	if got := podsOf(t, "keeper", "metadata.name"); got != "" {
		t.Errorf("there is a keeper in a Pod of its own, too: %s", got)
	}
	readers := twoReaders(t, "sidecar")
	for _, name := range []string{"node", "keeper", "node"} {
		killContainer(t, name)
		waitStatus(t, "the keeper holds the mounts", func(s status) bool { return s.Keeper == "connected" && s.Resuming == 0 })
		readAll(t, readers)
	}
	endAll(t, readers)

	f := put(t, "sidecar-pod", 2, 1<<20)
	retrying := keepReadingAs(t, pod{
		name: "sidecar-retrying", volume: inline("sidecar-pod"),
		script: "cat > /tmp/check <<'CHECK'\n" + f.check("/data") + "CHECK\n" + "until [ -e /tmp/end ]; do sh /tmp/check 2>/dev/null || echo broken; sleep 0.2; done",
	}, f)
	replaceDriver(t)
	retrying.readMore(t)
	retrying.end(t)
}
