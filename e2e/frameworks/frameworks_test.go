//go:build frameworks

package frameworks

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A rig is a cluster whose origin serves a local directory.
type rig struct {
	*cluster.Cluster
	local string
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// env returns a path in the environment that the setup script installs.
func env(name string) string {
	return filepath.Join(cmp.Or(os.Getenv("CACHE"), "../../.cache"), "frameworks", name)
}

func start(t testing.TB, local string) rig { return startNodes(t, local, 1) }

func startNodes(t testing.TB, local string, owners int) rig {
	store := origin.NewMemory()
	must(t, fs.WalkDir(os.DirFS(local), ".", func(key string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		f, err := os.Open(filepath.Join(local, key))
		must(t, err)
		t.Cleanup(func() { f.Close() })
		info, err := f.Stat()
		must(t, err)
		store.PutReader(key, f, info.Size(), "01")
		return nil
	}))
	c, err := cluster.Start(cluster.Options{Nodes: owners, Origin: origin.Options{Store: store}})
	if c != nil {
		t.Cleanup(func() { must(t, c.Close()) })
	}
	must(t, err)
	c.Origin.SetProfile(origin.Profile{Rate: 80e6, FirstByte: 30 * time.Millisecond})
	return rig{c, local}
}

type result struct {
	Checksum        uint32
	Needed, Seconds float64
}

// run runs a workload from workloads.py.
func run(t testing.TB, workload, dir string, args ...string) (r result) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), env("bin/python"), append([]string{"workloads.py", workload, dir}, args...)...)
	var stderr bytes.Buffer
	cmd.Env, cmd.Stderr = append(os.Environ(), "PYTHONPATH=../../deploy/python"), &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s", workload, err, &stderr)
	}
	must(t, json.Unmarshal(out, &r))
	return r
}

// read runs a workload on a new node and checks it against a local run. It returns the bytes that
// the node received and the bytes needed. The node owns nothing, so it fetches only for itself.
func (r rig) read(t *testing.T, mode, workload string, args ...string) (received, needed float64) {
	t.Helper()
	n, err := r.AddNode("--no-owner")
	must(t, err)
	must(t, r.WaitMembers(2))
	dir, err := n.Mount("s3://data", "--prefetch", mode)
	must(t, err)
	got, want := run(t, workload, dir, args...), run(t, workload, r.local, args...)
	if got.Checksum != want.Checksum || got.Needed != want.Needed || got.Needed == 0 {
		t.Errorf("read %+v through the mount, want %+v", got, want)
	}
	st, err := n.Status()
	must(t, errors.Join(err, n.Umount(dir), n.Stop()))
	t.Logf("%s %v took %.2f s, and %.2f s locally", workload, args, got.Seconds, want.Seconds)
	return float64(st.Bytes.FetchedFromPeers + st.Bytes.FetchedFromOrigin), got.Needed
}

func report(measure string, value float64, detail string, args ...any) {
	fmt.Printf("{\"measure\":%q,\"value\":%.3f,\"detail\":%q}\n", measure, value, fmt.Sprintf(detail, args...))
}

func TestFromPretrained(t *testing.T) {
	r := start(t, env("gpt2"))
	r.read(t, "auto", "from_pretrained")
	if rs := r.Origin.Requests(); rs.Again() > rs.Bytes()/20 {
		t.Errorf("the origin sent %d bytes twice: %v", rs.Again(), rs)
	}
}

func TestLoadingGuide(t *testing.T) {
	local := t.TempDir()
	run(t, "generate_examples", local)
	for _, name := range []string{"config.json", "model.safetensors"} {
		path, err := filepath.Abs(env("gpt2/" + name))
		must(t, err)
		must(t, os.Symlink(path, filepath.Join(local, name)))
	}
	start(t, local).read(t, "auto", "examples")
}

func TestWorkloads(t *testing.T) {
	local := t.TempDir()
	run(t, "generate", local)
	for _, workload := range []string{"whole_model", "parquet_table", "hf_dataset"} {
		t.Run(workload, func(t *testing.T) { start(t, local).read(t, "auto", workload) })
	}
	const limit = 1.5
	for workload, ranks := range map[string]int{
		"tensor_parallel": 4, "pipeline_parallel": 4, "distributed_checkpoint": 4, "webdataset_epoch": 4,
		"parquet_column": 4, "parquet_large_groups": 2,
	} {
		t.Run(workload, func(t *testing.T) {
			r := start(t, local)
			for rank := range ranks {
				t.Run(fmt.Sprint(rank), func(t *testing.T) {
					received, needed := r.read(t, "auto", workload, fmt.Sprint(rank), fmt.Sprint(ranks))
					report("partial_received_over_needed", received/needed, "%s, rank %d of %d", workload, rank, ranks)
					if received > limit*needed {
						t.Errorf("received %.2f times the bytes needed, want at most %v", received/needed, limit)
					}
				})
			}
		})
	}
	t.Run("memmap", func(t *testing.T) {
		r := start(t, local)
		pread, _ := r.read(t, "auto", "random_pread")
		for mode, limit := range map[string]float64{"auto": limit, "random": 1.15} {
			mapped, _ := r.read(t, mode, "random_memmap")
			report("memmap_over_pread_bytes", mapped/pread, "--prefetch %s", mode)
			if mapped > limit*pread {
				t.Errorf("%s: np.memmap fetched %.2f times the bytes of pread, want at most %v", mode, mapped/pread, limit)
			}
		}
	})
}
