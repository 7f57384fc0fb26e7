package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/dir"
	"github.com/shardwell/shardwell/objstore/s3"
)

const (
	dirPrefix    = "run/"
	bucketPrefix = "history/"
)

var errLostResponse = errors.New("the response was lost")

// A bucket models an object store. It reports changes outside bucketPrefix to the test.
type bucket struct {
	t *testing.T

	mu       sync.Mutex
	rng      *rand.Rand
	objects  map[string]object // by name below bucketPrefix
	versions int
	uploaded int   // bytes
	peak     int   // of running
	running  int   // requests
	fault    error // of all requests
	isLossy  bool
	onChange func(content map[string]string) // called under mu
}

type object struct {
	objstore.Info
	data string
}

func (b *bucket) locked(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

func (b *bucket) fail(err error) { b.locked(func() { b.fault = err }) }

func (b *bucket) contentLocked() map[string]string {
	content := make(map[string]string)
	for name, o := range b.objects {
		if !strings.HasPrefix(name, objstore.TempPrefix) { // of a mount that is starting
			content[name] = o.data
		}
	}
	return content
}

func (b *bucket) content() (content map[string]string) {
	b.locked(func() { content = b.contentLocked() })
	return content
}

// request runs f with the name of key, after a random delay.
func (b *bucket) request(ctx context.Context, key string, f func(name string) error) (err error) {
	name, ok := strings.CutPrefix(key, bucketPrefix)
	if !ok || slices.Contains(strings.Split(name, "/"), "..") {
		b.t.Errorf("request for %q", key)
	}
	var delay time.Duration
	b.locked(func() {
		delay = time.Duration(10+b.rng.IntN(90)) * time.Millisecond
		b.running++
		b.peak = max(b.peak, b.running)
	})
	err = backoff.Sleep(ctx, delay)
	b.locked(func() {
		b.running--
		if err == nil {
			err = b.fault
		}
		if err == nil {
			err = f(name)
		}
		if err == nil && b.isLossy && b.rng.IntN(50) == 0 {
			err = errLostResponse
		}
	})
	return err
}

func (b *bucket) changed() {
	if b.onChange != nil {
		b.onChange(b.contentLocked())
	}
}

// A connection is a store and a writer for a bucket.
type connection struct {
	objstore.Publisher // nil; for the methods that an archive does not need
	objstore.Store
	objstore.TreeLister
	*bucket
	made time.Time
}

func (c connection) At(_ uint64, made time.Time) objstore.Publisher {
	c.made = made
	return c
}

func (c connection) store(name, data, previous string) error {
	if c.objects[name].ETag != previous {
		return objstore.ErrChanged
	}
	c.versions++
	info := objstore.Info{Key: bucketPrefix + name, Size: int64(len(data)), ETag: fmt.Sprint(c.versions), ModTime: c.made}
	c.objects[name] = object{info, data}
	c.changed()
	return nil
}

func (c connection) Head(ctx context.Context, key string) (info objstore.Info, err error) {
	err = c.request(ctx, key, func(name string) error {
		info = c.objects[name].Info
		if info.ETag == "" {
			return objstore.ErrNotExist
		}
		return nil
	})
	return info, err
}

func (c connection) Load(ctx context.Context, key, _ string, _ int64) ([]byte, string, error) {
	_, err := c.Head(ctx, key)
	return nil, "", err
}

func (c connection) List(ctx context.Context, req objstore.ListRequest) (page objstore.Page, err error) {
	err = c.request(ctx, req.Prefix, func(prefix string) error {
		for _, name := range slices.Sorted(maps.Keys(c.objects)) {
			if strings.HasPrefix(name, prefix) && name > req.Token {
				page = objstore.Page{Objects: []objstore.Info{c.objects[name].Info}, Next: name}
				break
			}
		}
		return nil
	})
	return page, err
}

func (c connection) Put(
	ctx context.Context, key string, content *io.SectionReader, previous string,
) (objstore.Info, error) {
	data, err := io.ReadAll(content)
	if err != nil {
		return objstore.Info{}, err
	}
	var info objstore.Info
	err = c.request(ctx, key, func(name string) error {
		if !strings.HasPrefix(name, objstore.TempPrefix) {
			c.uploaded += len(data)
		}
		err := c.store(name, string(data), previous)
		info = c.objects[name].Info
		return err
	})
	return info, err
}

func (c connection) Copy(ctx context.Context, from objstore.Info, to, previous string) (objstore.Info, error) {
	return objstore.Info{}, c.request(ctx, to, func(name string) error {
		source := c.objects[strings.TrimPrefix(from.Key, bucketPrefix)]
		if source.ETag != from.ETag {
			return objstore.ErrChanged
		}
		return c.store(name, source.data, previous)
	})
}

func (c connection) Move(ctx context.Context, from objstore.Info, to, previous string) (objstore.Info, error) {
	info, err := c.Copy(ctx, from, to, previous)
	if err != nil {
		return info, err
	}
	return info, c.Delete(ctx, from.Key, from.ETag)
}

func (c connection) Delete(ctx context.Context, key, _ string) error {
	return c.request(ctx, key, func(name string) error {
		delete(c.objects, name)
		c.changed()
		return nil
	})
}

func (connection) AbortUploads(context.Context, string, time.Time) error { return nil }

// A world is a shared directory and its archive. It must be used in a synctest bubble.
type world struct {
	*testing.T
	root       string
	bucket     *bucket
	limitBytes int64
	window     int
	server     *s3.Store // if not nil, it replaces bucket
}

// tempDir avoids the cost of fsync if it can.
func tempDir(t *testing.T) string {
	name, err := os.MkdirTemp("/dev/shm", "archive")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(name) })
	return name
}

func newWorld(t *testing.T, root string, seed uint64) *world {
	b := &bucket{t: t, rng: rand.New(rand.NewPCG(seed, 1)), objects: make(map[string]object)}
	w := &world{T: t, root: root, bucket: b, window: windowEntries}
	w.ok(os.Mkdir(w.path(""), 0o755))
	return w
}

func (w *world) ok(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) path(name string) string { return filepath.Join(w.root, dirPrefix, name) }

// files returns the content of the directory, and the size of the files that only its queue has.
func (w *world) files() (content map[string]string, heldBytes int64) {
	content = make(map[string]string)
	held := make(map[uint64]int64)
	var visible []uint64
	w.ok(filepath.WalkDir(w.path(""), func(path string, e fs.DirEntry, err error) error {
		info, statErr := os.Lstat(path)
		if err != nil || statErr != nil || e.IsDir() {
			return nil // the leader may have removed it
		}
		name := strings.TrimPrefix(path, w.path("")+"/")
		if strings.Contains(name, "/"+dataName) {
			held[file{FileInfo: info}.inode()] = info.Size()
		} else if !strings.HasPrefix(name, queuePrefix) {
			data, _ := os.ReadFile(path)
			content[name] = string(data)
			visible = append(visible, file{FileInfo: info}.inode())
		}
		return nil
	}))
	for inode, size := range held {
		if !slices.Contains(visible, inode) {
			heldBytes += size
		}
	}
	return content, heldBytes
}

func (w *world) wantArchive(want map[string]string) {
	w.Helper()
	if got := w.bucket.content(); !maps.Equal(got, want) {
		w.Errorf("the archive has\n%s\nwant\n%s", describe(got), describe(want))
	}
}

func describe(content map[string]string) string {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(content)) {
		parts = append(parts, fmt.Sprintf("%s=%.24q", name, content[name]))
	}
	return strings.Join(parts, " ")
}

// A node is one daemon, usually with one mount.
type node struct {
	*world
	stateDir string
	store    *dir.Store
	service  *Service
	client   *Client
	recorder recorder
}

// start starts a daemon without a mount. It resumes from stateDir.
func (w *world) start(stateDir string) *node {
	store, err := dir.New(w.root)
	w.ok(err)
	n := &node{world: w, stateDir: stateDir, store: store}
	connect := func(context.Context, []byte) (Access, error) { return n.access(), nil }
	n.service = New(Config{Origins: n, StateDir: stateDir, Connect: connect, Logger: slog.New(slog.DiscardHandler)})
	n.service.window = w.window
	n.service.Resume(w.Context())
	w.Cleanup(n.kill)
	return n
}

func (w *world) mount() *node { return w.start(tempDir(w.T)).mount() }

func (n *node) access() Access {
	return Access{
		Dir:        objstore.Bucket{Origin: dir.Origin(n.root)},
		DirPrefix:  dirPrefix,
		Bucket:     objstore.Bucket{Origin: "https://s3.test", Name: "bucket"},
		Prefix:     bucketPrefix,
		Identity:   func() chunk.Identity { return chunk.NodeIdentity },
		LimitBytes: n.limitBytes,
		Spec:       func() []byte { return []byte("spec") },
		Release:    func() {},
	}
}

func (n *node) mount() *node {
	access := n.access()
	_, err := n.service.Format(n.Context(), &access)
	n.ok(err)
	n.client = n.service.Open(access)
	n.recorder = n.client.Writer(n.store.Writer(new(objstore.WriteStats))).(recorder)
	return n
}

// isolate cuts the node off from the status, so that it can neither renew nor release its lease.
func (n *node) isolate() { _ = n.store.Close() }

func (n *node) kill() {
	n.isolate()
	n.service.Close()
}

func (n *node) Open(context.Context, objstore.Bucket, chunk.Access) (objstore.Store, error) {
	if n.server != nil {
		return n.server, nil
	}
	return connection{bucket: n.bucket}, nil
}

func (n *node) Writer(b objstore.Bucket, _ chunk.Identity) (objstore.Publisher, error) {
	if b.Name == "" {
		return n.store.Writer(new(objstore.WriteStats)), nil
	}
	if n.server != nil {
		return n.server.Writer(time.Minute, new(objstore.WriteStats)), nil
	}
	return connection{bucket: n.bucket}, nil
}

// The following methods make the calls of a mount. Each takes a little time, so that file times differ.

func (n *node) stat(name string) objstore.Info {
	time.Sleep(time.Millisecond)
	info, _ := n.store.Head(n.Context(), dirPrefix+name)
	return info
}

func section(data string) *io.SectionReader {
	return io.NewSectionReader(strings.NewReader(data), 0, int64(len(data)))
}

func (n *node) trySave(name, data string) error {
	_, err := n.recorder.Put(n.Context(), dirPrefix+name, section(data), n.stat(name).ETag)
	return err
}

func (n *node) check(err error) {
	n.Helper()
	if err != nil {
		n.Error(err)
	}
}

func (n *node) save(name, data string) { n.check(n.trySave(name, data)) }
func (n *node) mkdir(name string)      { n.check(n.recorder.MakeDir(n.Context(), dirPrefix+name+"/")) }
func (n *node) unlink(name string)     { n.check(n.recorder.Unlink(n.Context(), n.stat(name))) }

func (n *node) rename(from, to string) {
	_, err := n.recorder.Move(n.Context(), n.stat(from), dirPrefix+to, n.stat(to).ETag)
	n.check(err)
}

func (n *node) renameDir(from, to string) {
	_, err := n.recorder.MoveDir(n.Context(), dirPrefix+from+"/", dirPrefix+to+"/")
	n.check(err)
}

func (n *node) progress() writable.Progress {
	p, err := n.client.Progress(n.Context(), 0)
	n.ok(err)
	return p
}

// sync waits like the command, for up to an hour, and returns the last progress.
func (n *node) sync() (p writable.Progress) {
	for start := time.Now(); time.Since(start) < time.Hour; time.Sleep(pollInterval) {
		var err error
		p, err = n.client.Progress(n.Context(), p.End)
		n.ok(err)
		if p.Changes == 0 || p.Fatal != "" {
			return p
		}
	}
	n.Fatalf("sync does not end: %+v", p)
	return p
}

func (n *node) wantSynced(want map[string]string) {
	n.Helper()
	if p := n.sync(); p.Fatal != "" {
		n.Error(p.Fatal)
	}
	n.wantArchive(want)
}
