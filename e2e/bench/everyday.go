package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	everydayLatency   = 30 * time.Millisecond
	everydayFileBytes = 16 << 10
	// everydayPerDir is the number of files in each directory of the tree.
	everydayPerDir = 5
)

// everydaySizes are the values of $N.
var everydaySizes = []int{20, 200}

// everydayCalls are scripts that run in this order, in an empty directory. The prefix $URI is mounted read-only at $RO
// and writable at $RW. It has $N files in flat/, and as many in tree/.
var everydayCalls = []struct{ name, script string }{
	{"mount_writable", `mkdir m; sw mount $URI m --writable --background; sw umount m`},
	{"du_read_only", `du -s $RO/flat`},
	{"du_writable", `du -s $RW/flat`},
	{"newest_directory", `ls -t $RW/tree`},
	{"du_of_tree", `du -s $RW/tree`},
	{"get_uncached", `sw get $URI/tree first`},
	{"get_cached", `sw get $URI/tree second`},
	{"get_unchanged", `sw get $URI/tree second`},
	{"warm", `sw warm $URI/flat/`},
	{"warm_check", `sw warm $URI/flat/ --check`},
	{"pin", `sw warm $URI/flat/ --pin=1h`},
	{"usage", `sw du`},
	{"evict_dry_run", `sw warm $URI/flat/ --evict --dry-run`},
	{"python_plan", `python -c 'import glob, shardwell, sys; shardwell.plan(glob.glob(sys.argv[1]))' "$RO/flat/*"`},
	{"python_ahead", `python -c 'import glob, shardwell, sys
for name in shardwell.ahead(glob.glob(sys.argv[1])): open(name, "rb").read()' "$RO/flat/*"`},
	{"copy_in", `cp -r first $RW/copy`},
	{"rename_directory", `mv $RW/copy $RW/moved`},
	{"remove_tree", `rm -r $RW/moved`},
	{"append", `for i in $(seq $N); do echo $i >>$RW/counts; done`},
	{"lock", `for i in $(seq $N); do flock $RW/counts true; done`},
	{"lock_file", `set -C; for i in $(seq $((N / 10))); do : >$RW/lock; rm $RW/lock; done`},
}

// everyday times short calls through a mount, the command line and the Python package. The unit is the origin's
// latency.
func (b *bench) everyday() error {
	return with(cluster.Options{Nodes: 2}, func(c *cluster.Cluster) error {
		for _, n := range everydaySizes {
			samples := make(map[string][]float64)
			requests := make(map[string]string)
			for round := range b.rounds {
				err := everydayRound(c, fmt.Sprintf("%d-%d", n, round), n, func(name string, roundTrips float64) {
					samples[name] = append(samples[name], roundTrips)
					requests[name] = c.Origin.Requests().String()
				})
				if err != nil {
					return err
				}
			}
			for _, call := range everydayCalls {
				b.emit(fmt.Sprintf("everyday_%s_%d_round_trips", call.name, n), samples[call.name], requests[call.name],
					"the origin answers after %v", everydayLatency)
			}
		}
		return nil
	})
}

// everydayRound runs all calls under a new prefix.
func everydayRound(c *cluster.Cluster, prefix string, n int, record func(name string, roundTrips float64)) error {
	c.Origin.SetProfile(origin.Profile{})
	if err := putEverydayFiles(c, prefix, n); err != nil {
		return err
	}
	node := c.Nodes[0]
	uri := "s3://" + bucket + "/" + prefix
	readOnly, readOnlyErr := node.Mount(uri)
	writable, writableErr := c.Nodes[1].Mount(uri, "--writable")
	dir, dirErr := os.MkdirTemp("", "everyday")
	if err := errors.Join(readOnlyErr, writableErr, dirErr); err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	env := append(os.Environ(), "URI="+uri, "RO="+readOnly, "RW="+writable, fmt.Sprint("N=", n),
		"BIN="+c.Tools.Shardwell, "SOCKET="+node.Socket, "PYTHON="+c.Tools.Python,
		"PYTHONPATH="+filepath.Join(c.Tools.Root, "deploy/python"))
	const prelude = `sw() { "$BIN" "$@" --control-socket "$SOCKET"; }; python() { "$PYTHON" -B "$@"; }; `

	c.Origin.SetProfile(origin.Profile{FirstByte: everydayLatency})
	for _, call := range everydayCalls {
		cmd := exec.Command("bash", "-ec", prelude+call.script)
		cmd.Dir = dir
		cmd.Env = env
		c.Origin.Reset()
		began := time.Now()
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", call.name, err, out)
		}
		record(call.name, time.Since(began).Seconds()/everydayLatency.Seconds())
	}
	return errors.Join(node.Umount(readOnly), c.Nodes[1].Umount(writable))
}

func putEverydayFiles(c *cluster.Cluster, prefix string, n int) error {
	var group errgroup.Group
	group.SetLimit(8)
	content := string(tile()[:everydayFileBytes])
	for i := range n {
		keys := []string{fmt.Sprintf("flat/%d.tar", i), fmt.Sprintf("tree/%d/%d.bin", i/everydayPerDir, i)}
		for _, key := range keys {
			group.Go(func() error { return put(c, prefix+"/"+key, strings.NewReader(content), everydayFileBytes) })
		}
	}
	return group.Wait()
}
