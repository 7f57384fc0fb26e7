package e2e_test

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// warmStatus is a subset of a record printed by `shardwell warm --json`.
type warmStatus struct {
	Name, Phase, Coordinator string
	CachedBytes              int64
	Missing                  []struct{ URI, Reason string }
}

// events parses the output of `shardwell warm --json`.
func events(t *testing.T, out string) (all []warmStatus) {
	t.Helper()
	for line := range strings.Lines(out) {
		var e warmStatus
		if err := json.Unmarshal([]byte(line), &e); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		all = append(all, e)
	}
	if len(all) == 0 {
		t.Fatal("nothing was printed")
	}
	return all
}

// If a warm-up's coordinator is killed, another node completes it.
func TestWarmUpCoordinatorFailover(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 4, Flags: []string{"--max-origin-rate", "16Mi"}})
	objects := put(t, c, "d/", 40, 5<<20)
	unique := sizeOf(objects)
	c.Origin.Reset()
	uri := "s3://" + bucket + "/d/{0000..0039}"
	r, err := c.Nodes[0].Run("warm", "--json", "--wait=false", uri)
	must(t, err)
	started := events(t, r.Stdout)[0]
	coordinator := slices.IndexFunc(c.Nodes, func(n *cluster.Node) bool { return n.Name == started.Coordinator })
	victim, client := c.Nodes[coordinator], c.Nodes[(coordinator+1)%len(c.Nodes)]

	cmd := exec.CommandContext(t.Context(), c.Tools.Shardwell, "warm", "--json", "--attach", started.Name, "--control-socket", client.Socket)
	out := &lockedText{}
	cmd.Stdout = out
	must(t, cmd.Start())
	waitFor(t, "a third is fetched", func() bool { return out.String() != "" && c.Origin.Requests().Bytes() > unique/3 })
	must(t, victim.Kill())
	must(t, cmd.Wait())
	all := events(t, out.String())
	if last := all[len(all)-1]; last.Phase != "Cached" || last.Coordinator == victim.Name || last.CachedBytes != unique {
		t.Errorf("the warm-up ended as %+v", last)
	}
	if _, err := client.Run("warm", "--check", uri); err != nil {
		t.Errorf("check: %v", err)
	}
	// The killed node's share is fetched again.
	wantOriginAtMost(t, c.Origin, unique+unique/2, "the node of a warm-up was killed")
	c.Origin.Reset()
	dirs := make(map[*cluster.Node]string)
	for _, n := range c.Nodes {
		if n != victim {
			dirs[n] = mountOn(t, n, "s3://"+bucket+"/d")
		}
	}
	must(t, readAll(dirs, "d/", objects))
	wantOrigin(t, c.Origin, 0, "an epoch after the warm-up")
}

// waitFor polls until ok returns true.
func waitFor(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("not within a minute: %s", what)
		}
	}
}

// A warm-up with forbidden objects exits 3 and lists exactly those objects.
func TestWarmUpReportsForbiddenObjects(t *testing.T) {
	const count, size = 1000, 20_000
	m := origin.NewMemory()
	for i := range count {
		m.PutReader(fmt.Sprintf("d/%04d", i), dataset.Random{Seed: seed + uint64(i), Size: size}, size, fmt.Sprintf("%032x", i))
	}
	c := start(t, cluster.Options{Nodes: 3, Origin: origin.Options{Store: m}})
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if (r.Op == origin.OpGet && strings.HasSuffix(r.Key, "50")) || r.Key == "d/none" {
			return &origin.Fault{Status: 403}
		}
		return nil
	})
	r, err := c.Nodes[0].Run("warm", "--json", "s3://"+bucket+"/d/", "s3://"+bucket+"/d/none")
	if r.Code != 3 {
		t.Fatalf("exit code %d: %v, %s", r.Code, err, r.Stdout)
	}
	all := events(t, r.Stdout)
	last := all[len(all)-1]
	var want, got []string
	for i := range count {
		if i%100 == 50 {
			want = append(want, fmt.Sprintf("s3://%s/d/%04d", bucket, i))
		}
	}
	want = append(want, "s3://"+bucket+"/d/none")
	for _, x := range last.Missing {
		got = append(got, x.URI)
		if x.Reason != "forbidden" {
			t.Errorf("%s: %s", x.URI, x.Reason)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) || last.Phase != "Partial" {
		t.Errorf("%s without %q, want %q", last.Phase, got, want)
	}
	gets := c.Origin.Requests().Of(origin.OpGet)
	for key, n := range gets.WithoutHedges().PerKey() {
		if n > 3*size {
			t.Errorf("%s: %d bytes", key, n)
		}
	}
	if lists := len(c.Origin.Requests().Of(origin.OpList)); lists > 10 {
		t.Errorf("%d listings", lists)
	}
	if r, _ := c.Nodes[2].Run("warm", "--check", "s3://"+bucket+"/d/"); r.Code != 3 || strings.Count(r.Stdout, "not-cached\t") != count/100 {
		t.Errorf("check: exit code %d, %s", r.Code, r.Stdout)
	}
	c.Origin.SetFault(nil)
	if r, err := c.Nodes[1].Run("warm", "s3://"+bucket+"/d/"); err != nil || r.Stdout != "" {
		t.Errorf("retry with full permissions: %v, %s", err, r.Stdout)
	}
}

// lockedText is a concurrency-safe buffer for a process's output.
type lockedText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *lockedText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *lockedText) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// Identical concurrent warm-ups share one pass. SIGINT detaches from it or cancels it,
// depending on a flag.
func TestConcurrentAndInterruptedWarmUps(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Flags: []string{"--max-origin-rate", "8Mi"}})
	objects := put(t, c, "d/", 16, 5<<20)
	c.Origin.Reset()
	uri := "s3://" + bucket + "/d/"
	interrupt := func(flags ...string) (code int, out string) {
		n := c.Nodes[2]
		cmd := exec.Command(c.Tools.Shardwell, append([]string{"warm", uri, "--control-socket", n.Socket}, flags...)...)
		message := &lockedText{}
		cmd.Stderr = message
		must(t, cmd.Start())
		waitFor(t, "the warm-up started or is joined", func() bool {
			return strings.Contains(message.String(), "started")
		})
		must(t, cmd.Process.Signal(syscall.SIGINT))
		_ = cmd.Wait()
		return cmd.ProcessState.ExitCode(), message.String()
	}
	if code, out := interrupt(); code != 130 || !strings.Contains(out, "continues") {
		t.Errorf("Ctrl-C: exit code %d, %s", code, out)
	}
	if r, err := c.Nodes[0].Run("warm", "--list"); err != nil || !strings.Contains(r.Stdout, uri) {
		t.Errorf("after Ctrl-C: %v, %s", err, r.Stdout)
	}
	if code, out := interrupt("--on-interrupt", "cancel"); code != 130 || !strings.Contains(out, "stopped") {
		t.Errorf("Ctrl-C that cancels: exit code %d, %s", code, out)
	}
	if r, err := c.Nodes[0].Run("warm", "--list", "--json"); err != nil || r.Stdout != "" {
		t.Errorf("after the cancellation: %v, %s", err, r.Stdout)
	}

	var wg sync.WaitGroup
	for _, n := range c.Nodes {
		wg.Go(func() {
			if r, err := n.Run("warm", uri); err != nil || r.Stdout != "" {
				t.Errorf("%s: %v, %s", n.Name, err, r.Stdout)
			}
		})
	}
	wg.Wait()
	wantOrigin(t, c.Origin, sizeOf(objects), "concurrent warm-ups after a canceled one")
}
