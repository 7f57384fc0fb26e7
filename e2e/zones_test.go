package e2e_test

import (
	"os"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// A job warms, reads and saves in one zone, and the other zone receives nothing. When the job's zone has lost
// its owners, it reads from the other and reports that.
func TestJobStaysInItsZone(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Zones: []string{"a", "a", "b"}, Flags: []string{"--rack", "r"}})
	reader, err := c.AddNode("--zone", "a", "--no-owner")
	must(t, err)
	must(t, c.WaitMembers(4))
	const files, size = 8, 300 << 10
	read := func(prefix string, prepare func()) {
		objects := put(t, c, prefix, files, size)
		prepare()
		dir, err := reader.Mount(bucketURI + prefix)
		must(t, err)
		must(t, readAll(map[*cluster.Node]string{reader: dir}, prefix, objects))
	}
	read("cold/", func() {})
	read("warm/", func() {
		result, err := reader.Run("warm", "--pin", "--replicas", "2", bucketURI+"warm/")
		must(t, err)
		if !strings.Contains(result.Stderr, "cached in zone a,") {
			t.Errorf("warm does not name its zone: %s", result.Stderr)
		}
	})
	out, err := c.Nodes[0].Mount(bucketURI+"out", "--writable", peerDurability)
	must(t, err)
	for _, name := range []string{"1", "2", "3", "4"} {
		must(t, os.WriteFile(out+"/"+name, []byte(randomText(600<<10)), 0o644))
	}
	_, err = c.Nodes[0].Command("sync", out)
	must(t, err)
	other, err := c.Nodes[2].Metrics()
	must(t, err)
	if got := other.Sum("shardwell_peer_received_bytes_total") + other.Sum("shardwell_peer_sent_bytes_total"); got != 0 {
		t.Errorf("the other zone exchanged %v bytes with its peers", got)
	}
	if path, err := c.Nodes[2].CacheFile(size); err == nil {
		t.Errorf("the other zone has cached %s", path)
	}

	read("late/", func() {
		must(t, c.Nodes[0].Stop())
		must(t, c.Nodes[1].Stop())
		waitFor(t, "the reader warns", func() bool { return strings.Contains(reader.Proc.Output(), "reads use other zones") })
	})
	status, err := reader.Status()
	must(t, err)
	metrics, err := reader.Metrics()
	must(t, err)
	if got := metrics.Sum("shardwell_cross_zone_bytes_total"); got < files*size || status.Bytes.CrossZone < files*size {
		t.Errorf("the metric has %v bytes between zones and the status %d, want %d", got, status.Bytes.CrossZone, files*size)
	}
}

// The commands say what is special about a zone, and a node without labels returns to its zone.
func TestCommandsNameZones(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Zones: []string{"a", "b"}})
	first, second := c.Nodes[0], c.Nodes[1]
	must(t, second.Stop())
	second.SetFlags("--zone", "@last")
	must(t, second.Start())
	_, err := c.AddNode("--zone", "c", "--no-owner")
	must(t, err)
	must(t, c.WaitMembers(4))
	run := func(n *cluster.Node, args []string, wants ...string) error {
		result, err := n.Run(args...)
		for _, want := range wants {
			if output := result.Stdout + result.Stderr; !strings.Contains(output, want) {
				t.Errorf("%q does not print %q:\n%s", args, want, output)
			}
		}
		return err
	}
	run(first, []string{"doctor"}, "a zone of their own: "+c.Nodes[2].Name+"\n", `zone "c" has no live owner`)

	const uri = bucketURI + "pinned/"
	put(t, c, "pinned/", 2, 1<<20)
	must(t, run(second, []string{"warm", "--pin", uri}, "cached in zone b,"))
	must(t, run(first, []string{"warm", "--pin=0", uri}, "no matching pins; still pinned in zone b"))
	if run(second, []string{"drain"}, "loses 2.0 MiB of pinned data ("+uri+")") == nil {
		t.Error("drain of the last pinned copy exits 0")
	}
}
