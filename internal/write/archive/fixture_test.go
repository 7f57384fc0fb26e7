package archive

import (
	"context"
	"encoding/json"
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
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/dir"
	"github.com/shardwell/shardwell/objstore/s3"
	"github.com/shardwell/shardwell/objstore/writer"
)

const (
	dirPrefix    = "run/"
	bucketPrefix = "history/"
)

var errLostResponse = errors.New("the response was lost")

// A bucket models an object store. It reports changes outside bucketPrefix to the test.
type bucket struct {
	t *testing.T

	mu             sync.Mutex
	rng            *rand.Rand
	objects        map[string]object // by name below bucketPrefix
	versions       int
	uploaded       int   // bytes
	fault          error // of all requests
	isLossy        bool
	deniesDeletion bool
	requests       int
	onChange       func(content map[string]string) // called under mu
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
		if !isReserved(name) {
			content[name] = o.data
		}
	}
	return content
}

// incompleteLocked reads the list as the guide does.
func (b *bucket) incompleteLocked() []string {
	var l struct{ Directories []string }
	if o, ok := b.objects[".shardwell-incomplete"]; ok {
		if err := json.Unmarshal([]byte(o.data), &l); err != nil || l.Directories == nil {
			b.t.Errorf("the list is %q: %v", o.data, err)
		}
	}
	return l.Directories
}

func (b *bucket) incomplete() (dirs []string) {
	b.locked(func() { dirs = b.incompleteLocked() })
	return dirs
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
		b.requests++
		delay = time.Duration(10+b.rng.IntN(90)) * time.Millisecond
	})
	err = backoff.Sleep(ctx, delay)
	b.locked(func() {
		if err == nil {
			err = b.fault
		}
		if err == nil {
			err = f(name)
		}
		if err == nil && b.isLossy && b.rng.IntN(20) == 0 {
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

func (c connection) Put(
	ctx context.Context, key string, content *io.SectionReader, previous string, saved objstore.Saved,
) (objstore.Info, error) {
	data, err := io.ReadAll(content)
	if err != nil {
		return objstore.Info{}, err
	}
	var info objstore.Info
	err = c.request(ctx, key, func(name string) error {
		if !isReserved(name) {
			c.uploaded += len(data)
		}
		err := c.store(name, string(data), previous)
		info = c.objects[name].Info
		return err
	})
	return info, err
}

func (c connection) PutLink(ctx context.Context, key, target, previous string) (objstore.Info, error) {
	return c.Put(ctx, key, io.NewSectionReader(objstore.LinkContent(target), 0, objstore.LinkBytes), previous, objstore.Saved{})
}

func (c connection) Delete(ctx context.Context, key, version string, _ objstore.Target) error {
	return c.request(ctx, key, func(name string) error {
		if c.deniesDeletion {
			return objstore.ErrPermission
		}
		if o, ok := c.objects[name]; ok && version != "" && o.ETag != version {
			return objstore.ErrChanged
		}
		delete(c.objects, name)
		c.changed()
		return nil
	})
}

func (c connection) Move(ctx context.Context, from objstore.Info, to, previous string) (objstore.Info, error) {
	return objstore.Info{}, c.request(ctx, from.Key, func(name string) error {
		source := c.objects[name]
		if source.ETag != from.ETag {
			return objstore.ErrChanged
		}
		delete(c.objects, name)
		return c.store(strings.TrimPrefix(to, bucketPrefix), source.data, previous)
	})
}

func (c connection) Get(ctx context.Context, key, _ string, off, n int64) (body io.ReadCloser, err error) {
	err = c.request(ctx, key, func(name string) error {
		body = io.NopCloser(io.NewSectionReader(strings.NewReader(c.objects[name].data), off, n))
		return nil
	})
	return body, err
}

func (connection) AbortUploads(context.Context, string, time.Time) error { return nil }

// A world is a shared directory and its archive. It must be used in a synctest bubble.
type world struct {
	*testing.T
	root   string
	saves  atomic.Int64
	bucket *bucket
	server *s3.Store // if not nil, it replaces bucket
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

func newWorld(t *testing.T, seed uint64) *world {
	b := &bucket{t: t, rng: rand.New(rand.NewPCG(seed, 1)), objects: make(map[string]object)}
	w := &world{T: t, root: tempDir(t), bucket: b}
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
}

// start starts a daemon without a mount. It resumes from stateDir.
func (w *world) start(stateDir string) *node {
	store, err := dir.New(w.root)
	w.ok(err)
	n := &node{world: w, stateDir: stateDir, store: store}
	connect := func(context.Context, []byte) (Access, error) { return n.access(), nil }
	n.service = New(Config{Origins: n, StateDir: stateDir, Connect: connect, Logger: slog.New(slog.DiscardHandler)})
	n.service.Resume(w.Context())
	w.Cleanup(n.kill)
	return n
}

func (w *world) mount() *node { return w.start(tempDir(w.T)).mount() }

func (n *node) access() Access {
	return Access{
		Dir:       objstore.Bucket{Origin: dir.Origin(n.root)},
		DirPrefix: dirPrefix,
		Bucket:    objstore.Bucket{Origin: "https://s3.test", Name: "bucket"},
		Prefix:    bucketPrefix,
		Identity:  func() chunk.Identity { return chunk.NodeIdentity },
		Spec:      func() []byte { return []byte("spec") },
		Release:   func() {},
	}
}

func (n *node) mount() *node {
	access := n.access()
	_, err := n.service.Prepare(n.Context(), &access)
	n.ok(err)
	n.client = n.service.Open(access)
	return n
}

// kill stops the node without an update of the status.
func (n *node) kill() {
	_ = n.store.Close()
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
		return n.server.Writer(writer.Config{Timeout: time.Minute, Stats: new(objstore.WriteStats)}), nil
	}
	return connection{bucket: n.bucket}, nil
}

var large = strings.Repeat("w", objstore.MaxMarkerBytes+1)

func withWorld(t *testing.T, f func(*world)) { withSeed(t, 1, f) }

func withSeed(t *testing.T, seed uint64, f func(*world)) {
	t.Log("seed", seed)
	synctest.Test(t, func(t *testing.T) { f(newWorld(t, seed)) })
}

func (w *world) intN(n int) (i int) {
	w.bucket.locked(func() { i = w.bucket.rng.IntN(n) })
	return i
}

func (w *world) check(err error) {
	w.Helper()
	if err != nil {
		w.Error(err)
	}
}

// save replaces a file as a mount does. Each gets a later time than the last.
func (w *world) save(name, data string) {
	draft := w.path(objstore.TempPrefix + "draft")
	modTime := time.Now().Add(time.Duration(w.saves.Add(1)))
	w.check(os.MkdirAll(filepath.Dir(w.path(name)), 0o755))
	w.check(os.WriteFile(draft, []byte(data), 0o644))
	w.check(os.Chtimes(draft, modTime, modTime))
	w.check(os.Rename(draft, w.path(name)))
}

func (w *world) rename(from, to string) { w.check(os.Rename(w.path(from), w.path(to))) }

// wantArchived checks that the archive has every file of the directory, and lists none as incomplete.
func (w *world) wantArchived() {
	w.Helper()
	content := w.bucket.content()
	w.ok(fs.WalkDir(os.DirFS(w.path("")), ".", func(name string, e fs.DirEntry, err error) error {
		if strings.HasPrefix(name, workPrefix) {
			return fs.SkipDir
		} else if err != nil || e.IsDir() {
			return err
		}
		if listed := w.bucket.incomplete(); slices.Contains(listed, filepath.Dir(name)) {
			w.Errorf("the directory of %s is among the incomplete ones, %q", name, listed)
		}
		data, err := os.ReadFile(w.path(name))
		if object, ok := content[name]; !ok || object != string(data) {
			w.Errorf("the archive lacks %s: %s", name, describe(content))
		}
		return err
	}))
}

func (w *world) newMirror() *mirror {
	n := w.start("")
	access := n.access()
	tree, err := access.openTree(n)
	w.ok(err)
	w.Cleanup(func() { _ = tree.Close() })
	return &mirror{
		access: &access, origins: n, tree: tree, memory: n.service.cfg.Memory.Open("").Account(budget.Memory),
		report: func(func(*backlog)) {}, objects: make(map[string]objstore.Info),
	}
}

func (n *node) progress(end uint64) writable.Progress {
	p, err := n.client.Progress(n.Context(), end)
	n.ok(err)
	return p
}

// sync waits like the command.
func (n *node) sync() {
	n.Helper()
	start := time.Now()
	for p := n.progress(0); p.Changes > 0; p = n.progress(p.End) {
		if time.Since(start) > 3*time.Minute || p.Fatal != "" {
			n.Fatalf("sync does not end: %+v", p)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (n *node) wantSynced() {
	n.Helper()
	n.sync()
	n.wantArchived()
}
