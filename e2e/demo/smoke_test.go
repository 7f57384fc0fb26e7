package main

// These tests try each main feature once, on the demo's cluster. `make smoke` runs them. Those that only read
// use `shardwell get` on a machine that cannot mount. Those that write run alone, because the child processes of other
// tests would inherit their open files.

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/machinetest"
)

const shardsURI = bucketURI + "shards/"

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// compare verifies the content and the size of the file at path.
func compare(ctx context.Context, path string, want []byte) error {
	f, err := openUncached(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := newVerifier(f, want).finish(ctx); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	st, err := os.Stat(path)
	if err == nil && st.Size() != int64(len(want)) {
		return fmt.Errorf("%s: %d bytes long instead of %d: %w", path, st.Size(), len(want), errDiffers)
	}
	return err
}

// newDemo starts an origin with a small dataset. The caller starts the nodes.
func newDemo(t *testing.T) *demo {
	t.Helper()
	executable := os.Getenv("SHARDWELL_BIN")
	if executable == "" {
		t.Fatal("SHARDWELL_BIN is not set: run make smoke")
	}
	dir, err := os.MkdirTemp("", "shardwell-smoke-") // t.TempDir is too long for a socket
	must(t, err)
	o := options{Executable: executable, Progress: t.Output(), Result: t.Output()}
	d := &demo{options: o, dir: dir, source: new(dataset)}
	t.Cleanup(func() { must(t, d.clean()) })

	random := rand.NewChaCha8([32]byte{seed})
	generate := func(key string, size int64) sourceFile {
		file, err := makeFile(filepath.Join(dir, "source"), key, func(f *os.File) error {
			_, err := io.CopyN(f, random, size)
			return err
		})
		must(t, err)
		return file
	}
	for i := range 12 {
		d.source.shards = append(d.source.shards, generate("shards/"+strconv.Itoa(i), 1<<20+int64(i)))
	}
	d.source.checkpoint = generate("checkpoint", checkpointSize)
	must(t, d.startOrigin(125_000_000))
	d.nodes = newCluster(executable, dir, d.origin.URL())
	return d
}

// startDemo starts an origin and n nodes.
func startDemo(t *testing.T, n int) *demo {
	t.Helper()
	d := newDemo(t)
	must(t, d.nodes.start(t.Context(), n))
	return d
}

// shardwell runs a command against m and returns its output.
func (d *demo) shardwell(t *testing.T, m *member, args ...string) string {
	t.Helper()
	out, err := d.nodes.command(t.Context(), m, args...)
	must(t, err)
	return out
}

// mountOn mounts uri on m and returns the directory.
func (d *demo) mountOn(t *testing.T, m *member, uri string, flags ...string) string {
	t.Helper()
	dir, err := os.MkdirTemp(m.dir, "mount")
	must(t, err)
	d.shardwell(t, m, append([]string{"mount", uri, dir}, flags...)...)
	return dir
}

// readEverywhere verifies files on every node. The origin may send the given number of copies of them, and
// less than half a copy more for hedged requests. No node may be excluded as slow.
func (d *demo) readEverywhere(t *testing.T, copies int64, files ...sourceFile) {
	t.Helper()
	size := totalBytes(files)
	before := d.origin.Counter.Bytes.Load()
	group, ctx := errgroup.WithContext(t.Context())
	for _, m := range d.nodes.all {
		for share := range slices.Chunk(files, 3) {
			group.Go(func() error {
				for _, f := range share {
					verify := func(path string) error { return compare(ctx, path, f.data) }
					if err := d.nodes.withFile(ctx, m, f.key, verify); err != nil {
						return err
					}
				}
				return nil
			})
		}
	}
	must(t, d.awaitReaders(ctx, group))
	sent := d.origin.Counter.Bytes.Load() - before
	excluded, err := d.exclusions(t.Context())
	must(t, err)
	if sent >= copies*size+size/2 || len(excluded) > 0 {
		t.Errorf("the origin sent %d bytes, want %d copies of %d; warnings: %q", sent, copies, size, excluded)
	}
}

func (m *member) kill(t *testing.T) {
	t.Helper()
	must(t, m.process.Process.Kill())
	<-m.exited
	must(t, m.client.Close())
	m.client = nil
}

// This test runs alone, because the load of the others could make one of its nodes look slow.
func TestNodesShareOneDownload(t *testing.T) {
	d := startDemo(t, 3)
	d.readEverywhere(t, 1, d.source.shards...)
	d.readEverywhere(t, 0, d.source.shards...)
	d.readEverywhere(t, 1, d.source.checkpoint)
}

func TestWarmedDataSurvivesADrain(t *testing.T) {
	t.Parallel()
	d := startDemo(t, 2)
	staying, leaving := d.nodes.all[0], d.nodes.all[1]
	d.shardwell(t, staying, "warm", shardsURI, "--pin=1h")
	if status := d.shardwell(t, staying, "status"); !strings.Contains(status, leaving.name) {
		t.Errorf("the status lacks %s:\n%s", leaving.name, status)
	}
	d.shardwell(t, leaving, "drain")
	<-leaving.exited
	d.nodes.all = d.nodes.all[:1]
	d.shardwell(t, staying, "warm", "--check", shardsURI)
	d.readEverywhere(t, 0, d.source.shards...)
}

func TestReadsSurviveANodeLoss(t *testing.T) {
	t.Parallel()
	d := startDemo(t, 2)
	must(t, d.nodes.killLast())
	d.readEverywhere(t, 1, d.source.shards...)
}

func TestGetCopiesFiles(t *testing.T) {
	t.Parallel()
	d := startDemo(t, 1)
	d.shardwell(t, d.nodes.all[0], "get", shardsURI, filepath.Join(d.dir, "shards"))
	for _, f := range d.source.shards {
		must(t, compare(t.Context(), filepath.Join(d.dir, f.key), f.data))
	}
}

func TestRefreshShowsChangesExceptInASnapshot(t *testing.T) {
	t.Parallel()
	machinetest.Need(t, machinetest.UserFUSE)
	d := startDemo(t, 1)
	m, f := d.nodes.all[0], d.source.shards[0]
	manifest := filepath.Join(d.dir, "v1")
	d.shardwell(t, m, "snapshot", "create", manifest, bucketURI, "--endpoint", d.origin.URL(), "--anonymous")
	frozen := filepath.Join(d.mountOn(t, m, bucketURI, "--snapshot", manifest), f.key)
	live := filepath.Join(m.mount, f.key)
	must(t, compare(t.Context(), frozen, f.data))
	must(t, compare(t.Context(), live, f.data))

	changed := []byte("changed")
	_, err := d.origin.PutBytes(bucketName, f.key, changed)
	must(t, err)
	d.shardwell(t, m, "refresh", bucketURI)
	must(t, compare(t.Context(), live, changed))
	must(t, compare(t.Context(), frozen, f.data))
}

func TestSaveReachesTheBucket(t *testing.T) {
	machinetest.Need(t, machinetest.UserFUSE)
	d := startDemo(t, 1)
	dir := d.mountOn(t, d.nodes.all[0], bucketURI+"run", "--writable")
	data := d.source.shards[0].data
	must(t, os.WriteFile(filepath.Join(dir, "tmp"), data, 0o600))
	must(t, os.Rename(filepath.Join(dir, "tmp"), filepath.Join(dir, "saved")))
	var stored bytes.Buffer
	must(t, download(t.Context(), d.origin.URL()+"/"+bucketName+"/run/saved", &stored))
	if !bytes.Equal(stored.Bytes(), data) {
		t.Error(errDiffers)
	}
}

func TestPeerSaveOutlivesItsWriter(t *testing.T) {
	machinetest.Need(t, machinetest.UserFUSE)
	d := startDemo(t, 3)
	var dirs []string
	for _, m := range d.nodes.all {
		dir := filepath.Join(m.dir, "checkpoints")
		must(t, os.Mkdir(dir, 0o700))
		out := d.shardwell(t, m, "mount", bucketURI+"run", dir, "--writable", "--durability", "peer")
		if strings.Contains(out, "using bucket durability") {
			t.Fatal(out)
		}
		dirs = append(dirs, dir)
	}
	data := d.source.checkpoint.data
	must(t, os.WriteFile(filepath.Join(dirs[2], "saved"), data, 0o600))
	must(t, d.nodes.killLast())
	var group errgroup.Group
	for _, dir := range dirs[:2] {
		group.Go(func() error { return compare(t.Context(), filepath.Join(dir, "saved"), data) })
	}
	must(t, group.Wait())

	d.shardwell(t, d.nodes.all[0], "sync", dirs[0])
	stored, err := get(t.Context(), d.origin.URL()+"/"+bucketName+"/run/saved", "")
	must(t, err)
	defer stored.Close()
	must(t, newVerifier(stored, data).finish(t.Context()))
}

func TestOpenFileSurvivesADaemonCrash(t *testing.T) {
	t.Parallel()
	machinetest.Need(t, machinetest.FUSE) // the keeper does not use fusermount3
	d := newDemo(t)
	socket := filepath.Join(d.dir, "keeper.sock")
	keeper := exec.Command(d.Executable+"-keeper", "--socket", socket)
	keeper.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(t, d.nodes.launcher.start(keeper))
	t.Cleanup(func() {
		_ = keeper.Process.Kill()
		_ = keeper.Wait()
	})
	for deadline := time.Now().Add(startTimeout); syscall.Access(socket, 0) != nil; time.Sleep(pollInterval) {
		if time.Now().After(deadline) {
			t.Fatal("the keeper did not start")
		}
	}
	d.nodes.flags = []string{"--keeper-socket", socket}
	must(t, d.nodes.start(t.Context(), 1))
	m, source := d.nodes.all[0], d.source.checkpoint

	// Another process holds the file. If this one did, the new daemon would close a copy of the
	// descriptor at exec, and could wait for its own response.
	reader := exec.CommandContext(t.Context(), "cat", filepath.Join(m.mount, source.key))
	out, err := reader.StdoutPipe()
	must(t, err)
	must(t, reader.Start())
	var got bytes.Buffer
	_, err = io.CopyN(&got, out, 1)
	must(t, err)

	m.kill(t)
	m.exited = make(chan struct{})
	must(t, d.nodes.launch(m))
	_, err = io.Copy(&got, out)
	must(t, err)
	must(t, reader.Wait())
	if !bytes.Equal(got.Bytes(), source.data) {
		t.Error(errDiffers)
	}
}
