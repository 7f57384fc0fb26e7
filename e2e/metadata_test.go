package e2e_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/outage"
)

// SEMANTICS O10: After `shardwell warm --pin`, the dataset can be mounted, listed and read during an origin outage,
// even after all nodes have restarted. Pinned data that a full disk has evicted is not covered.
func TestPinnedDatasetSurvivesOutage(t *testing.T) {
	failures, err := outage.Run(start(t, outage.Options()), bucket)
	for name, errs := range failures {
		if len(errs) > 0 {
			t.Errorf("%s: %d errors, such as %v", name, len(errs), errs[0])
		}
	}
	must(t, err)
}

// Without a pin, a node serves the metadata that it had cached before the restart.
func TestCachedMetadataSurvivesRestart(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--origin-timeout", "15s"}})
	n, uri := c.Nodes[0], "s3://"+bucket+"/d/"
	objects := put(t, c, "d/", 4, 300_000)
	_, err := n.Run("warm", uri)
	must(t, errors.Join(err, c.Origin.Stop(), n.Stop(), n.Start()))
	must(t, readAll(mount(t, c, uri), "d/", objects))
	dest := t.TempDir()
	_, err = n.Run("get", "--allow-stale", uri, t.TempDir())
	must(t, err)
	if _, err := n.Run("get", uri, dest); err == nil {
		t.Error("get took its list of files from expired metadata without --allow-stale")
	}
	for key := range objects {
		_, err = n.Run("get", "--allow-stale", "s3://"+bucket+"/"+key, dest)
		must(t, err)
	}
	must(t, readAll(map[int]string{0: dest}, "d/", objects))
}

func TestNestedMountSurvivesOverwriteAndRefresh(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1})
	write := func(key, data string) {
		_, err := c.Origin.PutBytes(t.Context(), bucket, key, []byte(data))
		must(t, err)
	}
	write("d/out/keep", "x")
	write("d/f", "old")
	dir := mountOn(t, c.Nodes[0], "s3://"+bucket+"/")
	must(t, syscall.Mount("tmpfs", dir+"/d/out", "tmpfs", 0, ""))
	defer func() { _ = syscall.Unmount(dir+"/d/out", syscall.MNT_DETACH) }()
	must(t, os.WriteFile(dir+"/d/out/checkpoint", nil, 0o600))
	_, err := os.Stat(dir + "/d/f")
	must(t, err)
	write("d/f", "newer")
	if data, err := os.ReadFile(dir + "/d/f"); err != nil || string(data) != "newer" {
		t.Errorf("read after the overwrite: %q, %v", data, err)
	}
	_, err = c.Nodes[0].Run("refresh", "s3://"+bucket+"/")
	must(t, err)
	_, err = os.Stat(dir + "/d/out/checkpoint")
	must(t, err)
}

// zarr rewrites the last chunk of an array and then its shape. With the new shape and the old chunk, it would read
// zeros without an error.
func TestZarrSeesAppendWhole(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1})
	local := t.TempDir()
	python := func(code, dir string) string {
		out, err := command(t, pythonWait, c.Tools.Python, "-c", "import sys, zarr; d = sys.argv[1]; "+code, dir)
		must(t, err)
		return strings.TrimSpace(out)
	}
	upload := func(names ...string) {
		for _, name := range names {
			data, err := os.ReadFile(filepath.Join(local, name))
			must(t, err)
			_, err = c.Origin.Put(t.Context(), bucket, "array/"+name, bytes.NewReader(data), int64(len(data)))
			must(t, err)
		}
	}
	python("zarr.open(d, mode='w', shape=2, chunks=4, dtype='i1', zarr_format=2)[:] = 1", local)
	upload("0", ".zarray")
	dir := mountOn(t, c.Nodes[0], "s3://"+bucket+"/array")
	python("zarr.open(d, mode='a').append([7, 7, 7, 7])", local)
	const read = "print(*zarr.open(d, mode='r')[:])"
	if got := python(read, dir); got != "1 1" {
		t.Fatalf("before the append, zarr read %q", got)
	}
	upload("0", "1", ".zarray")
	_, err := c.Nodes[0].Run("refresh", "s3://"+bucket+"/array/.zarray") // as if only its TTL had passed
	must(t, err)
	if got := python(read, dir); got != "1 1 7 7 7 7" {
		t.Errorf("after the append, zarr read %q", got)
	}
}
