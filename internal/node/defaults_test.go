package node

import (
	"bytes"
	"errors"
	"net/http/httptest"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/mount"
)

// SEMANTICS F11: A new read-only mount or Pod sees every change that was made before it started, except that a listing
// of over 1,000 names can be 60 s old.
func TestNewMountLoadsTheReplacedModel(t *testing.T) {
	t.Parallel()
	needMounts(t)
	o := newOrigin(t, nil)
	nodes := startCluster(t, o.URL(), 2, func(_ int, cfg *config.Config) { cfg.Consistency = config.Default().Consistency })
	var dir string
	for step := range 6 {
		model := map[string][]byte{"model.pt": randomBytes(2<<20, uint64(step))}
		put(t, o, "run/model.pt", model["model.pt"])
		if step%3 < 2 {
			dir = nodes[step%3].mountOn(t, "s3://data/run")
		} else if _, err := nodes[1].Mount(t.Context(), mount.Request{URI: "s3://data/run", Dir: dir, NewReader: true}); err != nil {
			t.Fatal(err)
		}
		mustRead(t, dir, model)
	}
}

func TestOutageKeepsOnlyWhatWasValidForEveryProcess(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := map[string][]byte{"run/latest": []byte("100"), "data/shard": []byte("samples")}
	front := httptest.NewServer(proxyTo(t, newOrigin(t, files)))
	defer front.Close()
	const ttl = 4 * time.Second
	dir := startCluster(t, front.URL, 1, shortTimers)[0].mountWith(t, "s3://data/", map[string]string{"consistency": "ttl=4s"})
	mustRead(t, dir, map[string][]byte{"run/latest": files["run/latest"]})
	time.Sleep(ttl + time.Second)
	commands := [][]string{{"ls", dir + "/data"}, {"cat", dir + "/data/shard"}}
	runAll := func() {
		for _, command := range commands {
			if out, err := exec.Command(command[0], command[1]).CombinedOutput(); err != nil {
				t.Errorf("%s: %s", command, out)
			}
		}
	}
	runAll()
	front.Close()
	time.Sleep(2 * ttl)
	runAll()
	if _, err := openFile(dir + "/run/latest"); !errors.Is(err, syscall.EIO) {
		t.Errorf("a file that had expired before the outage: %v, want EIO", err)
	}
}

func TestSavesShowOnReadOnlyMountsWithinASecond(t *testing.T) {
	t.Parallel()
	needMounts(t)
	o := newOrigin(t, map[string][]byte{"run/latest": []byte("0")})
	nodes := startCluster(t, o.URL(), 2, func(_ int, cfg *config.Config) { cfg.Consistency = config.Default().Consistency })
	writer := nodes[0].mountWith(t, "s3://data/run", map[string]string{"writable": "true"})
	reader := nodes[1].mountOn(t, "s3://data/run")
	write := func(name, text string) error { return os.WriteFile(writer+name, []byte(text), 0o644) }
	tree := func(root string) string {
		out, _ := exec.Command("sh", "-c", `cd "$0" && find . -type d | sort && grep -r . . | sort`, root).CombinedOutput()
		return string(out)
	}
	for i, change := range []func() error{
		func() error {
			return errors.Join(write("/latest", "1"), os.Mkdir(writer+"/a", 0o755), write("/a/model", "1"))
		},
		func() error {
			return errors.Join(os.Mkdir(writer+"/b", 0o755), write("/b/model", "2"), write("/tmp", "2"))
		},
		func() error {
			return errors.Join(os.Rename(writer+"/tmp", writer+"/latest"), os.Rename(writer+"/a", writer+"/old"),
				os.Rename(writer+"/b", writer+"/a"))
		},
		func() error { return errors.Join(os.RemoveAll(writer+"/old"), os.Remove(writer+"/latest")) },
	} {
		tree(reader)
		if err := change(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if got, want := tree(reader), tree(writer); got != want {
			t.Errorf("after change %d, the reader sees\n%s\nwant\n%s", i, got, want)
		}
	}
}

func TestLinksThatLeaveTheOriginFailInsteadOfVanishing(t *testing.T) {
	t.Parallel()
	needMounts(t)
	root := t.TempDir()
	outside := writeTempFile(t, "secret")
	err := errors.Join(os.WriteFile(root+"/0", []byte("sample"), 0o644), os.Symlink(outside, root+"/1"),
		os.Symlink("missing", root+"/2"))
	if err != nil {
		t.Fatal(err)
	}
	cfg := testConfig(t, newOrigin(t, nil).URL())
	cfg.OriginDirs = []string{root}
	dir := start(t, cfg).mountOn(t, "file://"+root)
	if names, err := namesIn(dir); len(names) != 3 || err != nil {
		t.Errorf("the listing is %q, %v; want all three names", names, err)
	}
	mustRead(t, dir, map[string][]byte{"0": []byte("sample")})
	denied(t, "a link that leaves the origin", dir+"/1")
	if _, err := openFile(dir + "/2"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a dangling link: %v, want ENOENT", err)
	}
}

// SEMANTICS H6: In a directory origin, a file that is rewritten with its old size and modification time, as by `cp -p`
// or `tar -x`, gets a new version.
func TestFileRewrittenWithItsOldTimeIsReadAgain(t *testing.T) {
	t.Parallel()
	needMounts(t)
	root := t.TempDir()
	rewrite := func(seed uint64) map[string][]byte {
		files := map[string][]byte{"small": randomBytes(100, seed), "large": randomBytes(2<<20, seed)}
		for name, data := range files {
			path := root + "/" + name
			if err := errors.Join(os.WriteFile(path, data, 0o644), os.Chtimes(path, time.Unix(1, 0), time.Unix(1, 0))); err != nil {
				t.Fatal(err)
			}
		}
		return files
	}
	files := rewrite(0)
	var dirs []string
	nodes := startCluster(t, newOrigin(t, nil).URL(), 2, func(_ int, cfg *config.Config) { cfg.OriginDirs = []string{root} })
	for _, n := range nodes {
		dirs = append(dirs, n.mountWith(t, "file://"+root, map[string]string{"consistency": "open"}),
			n.mountWith(t, "file://"+root, map[string]string{"writable": "true"}))
	}
	volume := mount.Request{
		URI: "file://" + root, Dir: mountpoint(t), Tenant: auth.Tenant{Name: "team"},
		Options: map[string]string{"consistency": "open"},
	}
	if _, err := nodes[1].Mount(t.Context(), volume); err != nil {
		t.Fatal(err)
	}
	dirs = append(dirs, volume.Dir)
	for seed := range uint64(3) {
		if seed > 0 {
			files = rewrite(seed)
		}
		for _, dir := range dirs {
			mustRead(t, dir, files)
		}
	}
	until(t, "the newer node keeps the time of the older one", func() bool {
		members := nodes[0].cluster.Group.Members()
		return members[0].StampsSince == members[1].StampsSince
	})
}

func TestOverwrittenVersionOutlivesReadersOnOtherNodes(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := shards(8, 200<<10) // an open does not fetch such a file from its owner
	o := newOrigin(t, files)
	nodes := startCluster(t, o.URL(), 3, func(_ int, cfg *config.Config) { cfg.PrefetchShards = 0 })
	nodes[0].warmUp(t, &warm.Target{Sources: wholeBucket}, warm.PhaseCached)
	options := map[string]string{"consistency": "open"}
	reading, watching := nodes[0].mountWith(t, "s3://data/", options), nodes[1].mountWith(t, "s3://data/", options)
	readers := make(map[string]mounted)
	for name := range files {
		f, err := openFile(reading + "/" + name)
		if err != nil {
			t.Fatal(err)
		}
		readers[name] = f
		mustRead(t, watching, map[string][]byte{name: files[name]})
		put(t, o, name, nil)
		mustRead(t, watching, map[string][]byte{name: {}})
	}
	time.Sleep(8 * time.Second) // longer than an owner keeps a version without readers
	for name, f := range readers {
		if got, err := f.readAll(); err != nil || !bytes.Equal(got, files[name]) {
			t.Errorf("%s: read %d bytes, %v", name, len(got), err)
		}
		f.close()
	}
	for _, n := range nodes {
		until(t, "the old versions are freed", func() bool { return n.bytesOnDisk(t, anyObject) == 0 })
	}
}
