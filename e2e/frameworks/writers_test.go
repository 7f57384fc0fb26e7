//go:build frameworks

package frameworks

import (
	"bufio"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// mountWritable starts a cluster and mounts one prefix for writing on every node.
func mountWritable(t *testing.T, nodes int, durability string) (c *cluster.Cluster, dirs []string) {
	c, err := cluster.Start(cluster.Options{Nodes: nodes})
	if c != nil {
		t.Cleanup(func() {
			if t.Failed() {
				t.Log(c.Logs(10))
			}
			must(t, c.Close())
		})
	}
	must(t, err)
	must(t, c.Origin.MakeBucket(t.Context(), "data"))
	for _, n := range c.Nodes {
		dir, err := n.Mount("s3://data/run", "--writable", "--durability", durability)
		must(t, err)
		dirs = append(dirs, dir)
	}
	return c, dirs
}

func python(t *testing.T, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), env("bin/python"), args...)
	cmd.Env = append(os.Environ(), "OMP_NUM_THREADS=1", "GLOO_SOCKET_IFNAME=lo")
	return cmd
}

func inBothModes(t *testing.T, test func(t *testing.T, durability string)) {
	for _, durability := range []string{"bucket", "peer"} {
		t.Run(durability, func(t *testing.T) { test(t, durability) })
	}
}

func TestWriters(t *testing.T) { inBothModes(t, testWriters) }

func testWriters(t *testing.T, durability string) {
	for name, nodes := range map[string]int{
		"arrays": 2, "trainer": 2, "distributed": 4, "lightning": 2, "composer": 2, "orbax": 2, "tensorboard": 2,
	} {
		t.Run(name, func(t *testing.T) {
			c, dirs := mountWritable(t, nodes, durability)
			cmd := python(t, append([]string{"writers.py", name}, dirs...)...)
			if name == "composer" { // it has its own environment
				cmd.Path = env("../composer/bin/python")
				cmd.Args[0] = cmd.Path
			}
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%v\n%s", err, out)
			}
			_, err := c.Nodes[0].Command("sync", dirs[0])
			must(t, err)
			stored, err := c.Nodes[0].Mount("s3://data/run")
			must(t, err)
			if out, err := exec.Command("diff", "-r", "-x", ".shardwell-journal", dirs[0], stored).CombinedOutput(); err != nil {
				t.Errorf("the bucket differs from the mount: %v\n%s", err, out)
			}
		})
	}
}

// The example in the guide is killed with its node, resumes on another, and reaches the same
// weights as an uninterrupted run.
func TestResumeAfterNodeLoss(t *testing.T) { inBothModes(t, testResumeAfterNodeLoss) }

func testResumeAfterNodeLoss(t *testing.T, durability string) {
	guide, err := os.ReadFile("../../docs/guides/checkpoints.md")
	must(t, err)
	_, program, _ := strings.Cut(string(guide), "```python\n")
	program, _, _ = strings.Cut(program, "```")
	want, err := python(t, "-c", program, t.TempDir()).Output()
	must(t, err)

	c, dirs := mountWritable(t, 3, durability)
	first := python(t, "-c", program, dirs[0])
	progress, err := first.StdoutPipe()
	must(t, err)
	must(t, first.Start())
	_, err = bufio.NewReader(progress).ReadString('\n')
	must(t, err)
	must(t, first.Process.Kill())
	must(t, c.Nodes[0].Kill())
	_ = first.Wait() // killed

	got, err := python(t, "-c", program, dirs[1]).Output()
	must(t, err)
	if len(got) == 0 || len(got) == len(want) || !strings.HasSuffix(string(want), string(got)) {
		t.Errorf("the resumed run printed\n%s\nwant a proper suffix of\n%s", got, want)
	}
}
