package writeback

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
	"github.com/shardwell/shardwell/peer/transfer"
)

// A cluster runs services on a simulated clock, network, origin and disks.
type cluster struct {
	*testing.T
	net        *rpctest.Cluster
	bucket     *bucket
	disks      []*disk
	generation string
	faulty     atomic.Bool            // the origin delays requests and loses responses
	limits     atomic.Pointer[limits] // if set, it replaces the random latency
	populated  sync.Map               // content by chunk.Object

	log logBuffer

	mu    sync.Mutex
	rng   *rand.Rand
	procs []*process
}

// A logBuffer collects the logs of all nodes.
type logBuffer struct {
	mu   sync.Mutex
	text []byte
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.text = append(b.text, p...)
	return len(p), nil
}

func (b *logBuffer) contains(text string) bool { return b.count(text) > 0 }

func (b *logBuffer) count(text string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return strings.Count(string(b.text), text)
}

// A process is one run of a node's daemon.
type process struct {
	*Service
	c           *cluster
	node        *rpctest.Node
	client      *Client // nil if not mounted
	dead        atomic.Bool
	offline     atomic.Bool  // cannot reach the origin
	pausedUntil atomic.Int64 // receives no origin responses before this time
	requests    sync.WaitGroup
}

// A disk remembers what has been synced.
type disk struct {
	dir string

	mu       sync.Mutex
	ignore   bool // acknowledge syncs without performing them
	contents map[uint64][]byte
	entries  map[string][]fs.FileInfo // by directory
}

func inode(info fs.FileInfo) uint64 { return info.Sys().(*syscall.Stat_t).Ino }

func (d *disk) sync(f *os.File) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	info, err := f.Stat()
	switch {
	case err != nil || d.ignore:
	case info.IsDir():
		d.entries[f.Name()], err = f.Readdir(0)
	default:
		d.contents[inode(info)] = make([]byte, info.Size())
		_, err = f.ReadAt(d.contents[inode(info)], 0)
	}
	return err
}

// revert restores dir to its synced state, which also brings back deleted files.
func (d *disk) revert(dir string) error {
	err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700))
	for _, info := range d.entries[dir] {
		if name := filepath.Join(dir, info.Name()); info.IsDir() {
			err = errors.Join(err, d.revert(name))
		} else {
			err = errors.Join(err, os.WriteFile(name, d.contents[inode(info)], 0o600), (&staging.Area{Fsync: d.sync}).Sync(name))
		}
	}
	return err
}

// withCluster runs f with a prefix that all nodes have mounted.
func withCluster(t *testing.T, nodes int, seed uint64, f func(*cluster)) {
	root, err := os.MkdirTemp("/dev/shm", "writeback") // tmpfs does not reuse inode numbers
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(root)
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{T: t, net: rpctest.New(nodes), rng: rand.New(rand.NewPCG(seed, 0)), procs: make([]*process, nodes),
			bucket: &bucket{mem: objstoretest.NewMem(), content: map[string]string{}, uploads: map[string]string{}, position: map[string]uint64{}}}
		defer c.net.Close()
		for i, n := range c.net.Nodes {
			n.Stop()
			c.disks = append(c.disks, &disk{dir: filepath.Join(root, n.ID), contents: map[uint64][]byte{}, entries: map[string][]fs.FileInfo{}})
			c.ok(os.Mkdir(c.disks[i].dir, 0o700))
			c.start(i, true)
			defer c.kill(i)
		}
		f(c)
	})
}

func (c *cluster) ok(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) intN(n int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rng.IntN(n)
}

func (c *cluster) latency() time.Duration {
	if c.limits.Load() != nil {
		return roundTrip / 2
	}
	if c.faulty.Load() && c.intN(100) == 0 {
		return time.Duration(c.intN(4000)) * time.Millisecond
	}
	return time.Duration(15_000+c.intN(35_000)) * time.Microsecond
}

func (c *cluster) proc(i int) *process {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.procs[i]
}

func access(id chunk.Identity, prefix string) Access {
	return Access{
		Bucket:   testBucket,
		Prefix:   prefix,
		Identity: func() chunk.Identity { return id },
		Spec:     func() []byte { return []byte(string(id) + " " + prefix) },
	}
}

// push delivers data to a member, subject to the same faults as a call.
func (p *process) push(ctx context.Context, id string, data transfer.Push) error {
	i := slices.IndexFunc(p.c.net.Nodes, func(n *rpctest.Node) bool { return n.ID == id })
	to := p.c.proc(i)
	if p.dead.Load() || p.node.Frozen.Load() || to == nil || to.dead.Load() {
		return errInjected
	}
	if to.node.Frozen.Load() {
		<-ctx.Done()
		return context.Cause(ctx)
	}
	return p.c.on(i, func(mount) error { return p.c.proc(i).Receive(ctx, data.Description, data.Size, data.Open()) })
}

func (c *cluster) start(i int, mount bool) *process {
	p := &process{c: c, node: c.net.Start(c.net.Nodes[i].ID)}
	area := &staging.Area{Dir: c.disks[i].dir}
	area.Fsync = func(f *os.File) error {
		if p.dead.Load() {
			return errInjected
		}
		return c.disks[i].sync(f)
	}
	p.Service = New(Config{
		Area: area, Endpoint: p.node.Endpoint, Members: c.net.Members, Origins: p, Logger: slog.New(slog.NewTextHandler(&c.log, nil)),
		Push:   p.push,
		Health: health.New(health.Config{}),
		Keys:   func() [][]byte { return [][]byte{[]byte("secret")} },
		Connect: func(_ context.Context, spec []byte) (Access, func(), error) {
			id, prefix, _ := strings.Cut(string(spec), " ")
			return access(chunk.Identity(id), prefix), func() {}, nil
		},
	})
	p.SetCache(c)
	p.Start()
	if c.generation == "" {
		c.generation = p.format(access("job", prefix))
	}
	if mount {
		p.client = p.open(access("job", prefix), "tenant", c.generation)
	}
	if !p.isAlive(p.node.ID) {
		c.net.Update(p.node.ID, func(m *member.Member) { m.State = member.Alive })
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.procs[i] = p
	return p
}

func (p *process) open(a Access, tenant, generation string) *Client {
	return p.Service.Open(a, originMetadata{connection{bucket: p.c.bucket, p: p, id: a.Identity()}}, tenant, generation)
}

// originMetadata sends each lookup to the origin.
type originMetadata struct{ connection }

func (m originMetadata) Head(ctx context.Context, _ objstore.Query, key string) (objstore.Info, time.Duration, error) {
	info, err := m.connection.Head(ctx, key)
	return info, 0, err
}

func (m originMetadata) List(
	ctx context.Context, _ objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	page, err := m.connection.List(ctx, req)
	return page, 0, err
}

func (p *process) format(a Access) string {
	generation, err := p.Format(p.ctx, a)
	p.c.ok(err)
	return generation
}

// kill stops processes at the same instant. Gossip still lists them as alive.
func (c *cluster) kill(nodes ...int) {
	var killed []*process
	c.mu.Lock()
	for _, i := range nodes {
		if p := c.procs[i]; !p.dead.Swap(true) {
			p.node.Frozen.Store(true)
			killed = append(killed, p)
		}
	}
	c.mu.Unlock()
	for _, p := range killed {
		p.cancel()
		p.node.Stop()
		p.requests.Wait()
		p.Close()
	}
}

func (c *cluster) cutPower(nodes ...int) {
	c.kill(nodes...)
	for _, i := range nodes {
		c.ok(c.disks[i].revert(c.disks[i].dir))
	}
}

// on calls f with the mount of a node, unless the node is down.
func (c *cluster) on(i int, f func(mount) error) error {
	c.mu.Lock()
	p := c.procs[i]
	if p.dead.Load() {
		c.mu.Unlock()
		return errInjected
	}
	p.requests.Add(1)
	c.mu.Unlock()
	defer p.requests.Done()
	return f(mount{p.client, p.ctx})
}

func (c *cluster) mount(i int) mount { return mount{c.proc(i).client, c.Context()} }

func (c *cluster) Populate(_ context.Context, obj chunk.Object, content io.ReaderAt) {
	if data, err := readAll(content, obj.Size); err == nil {
		c.populated.Store(obj, data)
	}
}

func (c *cluster) Copy(ctx context.Context, from, to chunk.Object) {
	if data, ok := c.populated.Load(from); ok && backoff.Sleep(ctx, 5*time.Second) == nil {
		c.populated.Store(to, data)
	}
}

func (c *cluster) Insert(context.Context, chunk.Object, io.ReaderAt) {}

func (c *cluster) Drop(chunk.Object) {}

// settle waits until no running node has a backlog, and reports whether that happened.
func (c *cluster) settle() bool {
	for range 100 {
		time.Sleep(5 * time.Second)
		if !slices.ContainsFunc(c.procs, func(p *process) bool { return !p.dead.Load() && len(p.Backlogs()) > 0 }) {
			return true
		}
	}
	return false
}

// A mount uses a client as the file system does. Names are relative to the prefix.
type mount struct {
	*Client
	ctx context.Context
}

const absent = "<absent>"

// The IDs of the processes that use a mount.
const (
	jobID     = 1
	cleanerID = 2 // deletes whole directories
)

func (m mount) lookup(name string) (objstore.Info, error) {
	info, _, err := m.Head(m.ctx, objstore.Query{}, m.link.Prefix+name)
	if errors.Is(err, objstore.ErrNotExist) {
		return objstore.Info{Key: m.link.Prefix + name}, nil
	}
	return info, err
}

func (m mount) overwrite(old objstore.Info, content string) (objstore.Info, error) {
	f, err := m.Create()
	if err != nil {
		return old, err
	}
	defer f.Close()
	if err := f.Write(m.ctx, []byte(content), 0); err != nil {
		return old, err
	}
	return m.Store(m.ctx, f, old.Key, old.ETag)
}

// save writes a file, or deletes it if content is absent.
func (m mount) save(name, content string) error {
	old, err := m.lookup(name)
	if err == nil && content == absent {
		err = m.Unlink(m.ctx, old, jobID)
	} else if err == nil {
		_, err = m.overwrite(old, content)
	}
	return err
}

func (m mount) rename(from, to string) error {
	src, srcErr := m.lookup(from)
	dst, err := m.lookup(to)
	err = errors.Join(srcErr, err)
	if err == nil {
		_, err = m.Move(m.ctx, src, dst.Key, dst.ETag)
	}
	return err
}

func (m mount) read(name string) (string, error) {
	info, err := m.lookup(name)
	if err != nil || info.ETag == "" {
		return absent, err
	} else if info.Size == 0 {
		return "", nil
	}
	store, _ := m.link.store(m.ctx)
	for range 3 {
		sources, _ := m.Locate(m.ctx, info)
		for _, s := range sources {
			if body, err := (blobStore{store, m.worker.service, testBucket}).Get(m.ctx, s.Key, s.ETag, 0, s.Size); err == nil {
				data := make([]byte, s.Size)
				if _, err := io.ReadFull(body, data); err == nil {
					return string(data), nil
				}
			}
		}
	}
	return "", errors.New("no source is readable")
}
