package node

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/readonly/tarindex"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore"
)

// shard returns a tar archive with random members.
func shard(t *testing.T, count, size int) (data []byte, names []string, bodies map[string][]byte) {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	bodies = map[string][]byte{}
	for i := range count {
		name := fmt.Sprintf("%04d.bin", count-i)
		body := randomBytes(size+i, uint64(i))
		names, bodies[name] = append(names, name), body
		if err := errors.Join(w.WriteHeader(&tar.Header{Name: name, Mode: 0o644, Size: int64(len(body))}), writeOut(w, body)); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes(), names, bodies
}

func writeOut(w *tar.Writer, p []byte) error {
	_, err := w.Write(p)
	return err
}

// blocksOf adds to set the blocks that overlap [off, off+n).
func blocksOf(set map[int64]bool, off, n, block int64) {
	for b := off / block; b <= (off+n-1)/block; b++ {
		set[b] = true
	}
}

func membersIn(t *testing.T, dir string) (names []string) {
	t.Helper()
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatalf("open %s: %v", dir, err)
	}
	defer unix.Close(fd)
	buf := make([]byte, 4096)
	for {
		n, err := unix.Getdents(fd, buf)
		if err != nil {
			t.Fatalf("read %s: %v", dir, err)
		}
		if n == 0 {
			return names
		}
		_, _, names = unix.ParseDirent(buf[:n], -1, names)
	}
}

func withTarView(_ int, cfg *config.Config) { cfg.TarView = true }

// SEMANTICS M4: Reading a member fetches only the blocks that contain it. A node indexes an archive
// from its headers when its members are first used, and never because the archive itself is read.
func TestTarMemberReadsFetchOnlyTheirBlocks(t *testing.T) {
	t.Parallel()
	needMounts(t)
	data, names, bodies := shard(t, 30, 700<<10)
	o := newOrigin(t, map[string][]byte{"d/x.tar": data})
	nodes := startCluster(t, o.URL(), 3, withTarView)
	var dirs []string
	for _, n := range nodes {
		dirs = append(dirs, n.mountOn(t, "s3://data/"))
	}
	want := map[int64]bool{}
	block := int64(nodes[0].cfg.BlockSize)
	places := map[string]int64{}
	off := int64(0)
	for _, name := range names {
		blocksOf(want, off, 512, block)
		places[name] = off + 512
		off += 512 + (int64(len(bodies[name]))+511)&^511
	}
	blocksOf(want, off, 512, block)
	bytesOf := func() (sum int64) {
		for b := range want {
			sum += min(block, int64(len(data))-b*block)
		}
		return sum
	}
	for _, dir := range dirs {
		if got := membersIn(t, filepath.Join(dir, "d/.tar/x.tar")); !slices.Equal(got, names) {
			t.Errorf("members: %q", got)
		}
	}
	if got := o.Counter.Bytes.Load(); got != bytesOf() {
		t.Errorf("the index cost %d bytes, the blocks with headers are %d of %d", got, bytesOf(), len(data))
	}
	for i, n := range nodes {
		if built := n.tars.Built(); built != 1 {
			t.Errorf("node %d built %d indexes, want 1", i, built)
		}
	}
	for i, name := range []string{names[3], names[17], names[4], names[29], names[17]} {
		files := map[string][]byte{path.Join("d/.tar/x.tar", name): bodies[name]}
		if err := readAll(dirs[i%len(dirs)], files); err != nil {
			t.Error(err)
		}
		blocksOf(want, places[name], int64(len(bodies[name])), block)
		if got := o.Counter.Bytes.Load(); got != bytesOf() {
			t.Errorf("member %s: the origin sent %d bytes by now, its blocks are %d", name, got, bytesOf())
		}
	}
}

// The tar view is enabled, but reading an archive as a file does not index it.
func TestSequentialReadBuildsNoTarIndex(t *testing.T) {
	t.Parallel()
	needMounts(t)
	data, names, _ := shard(t, 400, 9000)
	o := newOrigin(t, map[string][]byte{"x.tar": data})
	n := startCluster(t, o.URL(), 1, withTarView)[0]
	dir := n.mountOn(t, "s3://data/")
	if err := readAll(dir, map[string][]byte{"x.tar": data}); err != nil {
		t.Fatal(err)
	}
	if built := n.tars.Built(); built != 0 {
		t.Errorf("%d indexes were built", built)
	}
	if got := membersIn(t, filepath.Join(dir, ".tar/x.tar")); !slices.Equal(got, names) {
		t.Errorf("%d members, want %d", len(got), len(names))
	}
	if got := o.Counter.Bytes.Load(); got != int64(len(data)) || n.tars.Built() != 1 {
		t.Errorf("the origin sent %d bytes of %d, and %d indexes were built", got, len(data), n.tars.Built())
	}
}

// Tenants share an index, but only if they may read the archive.
func TestTarIndexOfATenantIsShared(t *testing.T) {
	t.Parallel()
	needMounts(t)
	data, names, bodies := shard(t, 12, 300<<10)
	w := newTenants(t, map[string][]byte{"a/x.tar": data}, 1, withTarView)
	w.user("alice", mayRead("a/"))
	w.user("bob", mayRead("a/"))
	w.user("mallory", onlyList)
	var dir string
	for _, user := range []string{"alice", "bob"} {
		dir = w.mount(t, 0, user, "s3://data/a")
		if got := membersIn(t, filepath.Join(dir, ".tar/x.tar")); !slices.Equal(got, names) {
			t.Errorf("%s: %q", user, got)
		}
	}
	if built := w.nodes[0].tars.Built(); built != 1 {
		t.Errorf("the index was built %d times", built)
	}
	if err := readAll(dir, map[string][]byte{path.Join(".tar/x.tar", names[3]): bodies[names[3]]}); err != nil {
		t.Error(err)
	}
	dir = w.mount(t, 0, "mallory", "s3://data/a")
	if got, err := namesIn(filepath.Join(dir, ".tar/x.tar")); err == nil {
		t.Errorf("unauthorized tenant listed %q", got)
	}
}

// members lists an archive like "shardwell ls".
func members(t *testing.T, uri string, list func(objects.ListRequest, func(objects.Entry) error) error) (names []string, err error) {
	t.Helper()
	err = list(objects.ListRequest{URI: uri, Members: true}, func(e objects.Entry) error {
		names = append(names, fmt.Sprint(e.Name, " ", e.Size, " ", e.SkipReason))
		return nil
	})
	return names, err
}

func TestListMembers(t *testing.T) {
	t.Parallel()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, h := range []tar.Header{{Name: "b", Size: 3}, {Name: "sub/a", Size: 0}, {Name: "empty/", Typeflag: tar.TypeDir},
		{Name: "link", Typeflag: tar.TypeSymlink, Linkname: "/etc/shadow"}} {
		if err := errors.Join(w.WriteHeader(&h), writeOut(w, make([]byte, h.Size))); err != nil {
			t.Fatal(err)
		}
	}
	_ = w.Close()
	o := newOrigin(t, map[string][]byte{"d/x.tar": b.Bytes(), "d/x.tar.gz": []byte("\x1f\x8b\x08"), "gz.tar": append([]byte("\x1f\x8b\x08"), make([]byte, 999)...),
		"dir.tar/y": nil, "d/x.tarry": nil})
	n := startCluster(t, o.URL(), 1, nil)[0]
	for name, list := range listers(t, n) {
		got, err := members(t, "s3://data/d/x.tar", list)
		want := []string{"b 3 ", "sub/a 0 ", "empty/ 0 ", "link 0 symbolic links are not shown"}
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: %q, %v", name, got, err)
		}
		for _, uri := range []string{"s3://data/d/x.tar.gz", "s3://data/gz.tar"} {
			_, err := members(t, uri, list)
			wantErrorLine(t, err, uri, "gzip", "compressed")
			if !errors.Is(err, tarindex.ErrCompressed) {
				t.Errorf("%s: %s: %v", name, uri, err)
			}
		}
		for uri, want := range map[string]string{"s3://data/dir.tar": "dir.tar/", "s3://data/d/": "x.tar", "s3://data/dir.tar/": "y"} {
			if got, err := members(t, uri, list); err != nil || !strings.HasPrefix(strings.Join(got, ","), want) {
				t.Errorf("%s: %s: %q, %v", name, uri, got, err)
			}
		}
		if _, err := members(t, "s3://data/none.tar", list); !errors.Is(err, objstore.ErrNotExist) {
			t.Errorf("%s: none: %v", name, err)
		}
	}
}

func TestListMembersOfADirectory(t *testing.T) {
	t.Parallel()
	data, names, _ := shard(t, 3, 100)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "x.tar"), data, 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := members(t, "file://"+dir+"/x.tar", func(r objects.ListRequest, yield func(objects.Entry) error) error {
		return objects.ListOrigin(t.Context(), config.Default(), r, yield)
	})
	if err != nil || len(got) != len(names) || !strings.HasPrefix(got[0], names[0]+" ") {
		t.Errorf("got %q, %v", got, err)
	}
}

// listers returns functions that list through n and directly from the origin.
func listers(t *testing.T, n *running) map[string]func(objects.ListRequest, func(objects.Entry) error) error {
	return map[string]func(objects.ListRequest, func(objects.Entry) error) error{
		"node": func(r objects.ListRequest, yield func(objects.Entry) error) error {
			return n.List(t.Context(), r, yield)
		},
		"origin": func(r objects.ListRequest, yield func(objects.Entry) error) error {
			return objects.ListOrigin(t.Context(), n.cfg, r, yield)
		},
	}
}
