// Package writeback implements peer durability. A change is acknowledged once two nodes have its content and a journal
// at the origin records it. The upload follows in the background.
//
// Package journal orders the changes under a mounted prefix, and package blobstore holds their content. A [Client]
// shows the origin as it will be once the pending changes are applied. The nodes upload large files in parallel without
// making them visible. One leader then makes the changes visible in journal order. See docs/design/writes.md.
package writeback

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/internal/write/blobstore"
	"github.com/shardwell/shardwell/internal/write/direct"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/writeback/writebackpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/dir"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/transfer"
)

// StuckTimeout is how long a sync or a drain waits for a failing upload before giving up. It is long enough for one
// retry and one change of leader.
const StuckTimeout = 30 * time.Second

// maxUnmountedPrefixes bounds the prefixes of one tenant that a node works on without a mount. Each
// holds memory and one of the node's origin clients for as long as its upload fails.
const maxUnmountedPrefixes = 128

// leftoverInterval is the time between attempts to delete uploaded files from a failing disk. Only space depends on it.
const leftoverInterval = time.Minute

var errUnknownPrefix = errors.New("this node does not know the prefix")

// An Access identifies a prefix in a bucket, and holds the credentials for it.
type Access struct {
	Bucket   objstore.Bucket
	Prefix   string // empty, or ends in a slash
	Identity func() chunk.Identity
	// Spec returns the data from which [Config.Connect] can restore this Access. The data is stored on disk and sent to
	// peers.
	Spec func() []byte
	// Capabilities lists the features that the origin supports. If not empty, it must include [objstore.AtomicSwap].
	Capabilities objstore.Capabilities
	Encryption   objstore.Encryption
	IsTenant     bool // see [dir.Writer.ForTenant]
}

func (a Access) writer(origins Origins) (objstore.Publisher, error) {
	w, err := origins.Writer(a.Bucket, a.Identity())
	// Any mount may apply the changes of all, so none may have more permissions than the journal's writers.
	// A new mount of the administrator is refused a tenant's journal, but the permissions can change afterwards.
	if d, ok := w.(*dir.Writer); ok && (a.IsTenant || d.SharesWithTenants(a.Prefix+objstore.JournalName)) {
		w, err = d.ForTenant()
	}
	if err != nil {
		return nil, err
	}
	return objstore.Encrypted(objstore.Using(w, a.Capabilities), a.Encryption)
}

// prefixID is the same for all credentials. It differs for a tenant with its own CA bundle, who
// could impersonate the endpoint and present any journal.
func prefixID(b objstore.Bucket, prefix string) string {
	if !b.IsShared() {
		b = b.Shared()
	}
	return fmt.Sprintf("%.16x", sha256.Sum256(fmt.Appendf(nil, "%q %q %q", b.Origin, b.Name, prefix)))
}

// Origins opens buckets for reading and writing.
type Origins interface {
	objstore.Origins
	Writer(objstore.Bucket, chunk.Identity) (objstore.Publisher, error)
}

// Config configures a [Service]. All fields except OnRead, Memory and Ephemeral are required.
type Config struct {
	Area     *staging.Area
	Endpoint *rpc.Endpoint
	Members  func() []member.Member
	Health   *health.Table
	// OnRead, if not nil, is called for each piece of a blob that this node reads, with the member that supplied it.
	OnRead func(member string, bytes int64)
	// Announce, if not nil, is called with each key that this node has changed in a bucket. It must not block.
	Announce func(b objstore.Bucket, key string)
	// Push sends data to [Service.Receive] on a member.
	Push    func(ctx context.Context, member string, p transfer.Push) error
	Origins Origins
	// Connect restores the Access of a mount that has ended or is on another node.
	Connect func(ctx context.Context, spec []byte) (a Access, release func(), err error)
	Keys    func() [][]byte // for signing journals; the first is used and all are accepted
	Memory  *budget.Budget  // charged for journals
	// Ephemeral means that the node gets a new ID when it restarts, so it must not hold data.
	Ephemeral bool
	Logger    *slog.Logger
}

// A Service uploads pending changes in the background. It works on each prefix that this node has mounted or holds data
// for. It is safe for concurrent use.
type Service struct {
	// Fallbacks counts the files that were written directly to the origin because no peer could take a second copy.
	Fallbacks atomic.Int64

	cfg     Config
	self    string
	cache   direct.Cache
	blobs   *blobstore.Store
	ctx     context.Context // of background work
	cancel  context.CancelFunc
	started chan struct{} // closed by Start
	tasks   sync.WaitGroup

	mu      sync.Mutex // taken before prefixWorker.mu
	workers map[string]*prefixWorker
}

// New registers the service's RPC methods and loads the data that a previous process left. The
// caller must call SetCache, Start and Close.
func New(cfg Config) *Service {
	s := &Service{
		cfg:     cfg,
		self:    cfg.Endpoint.Self(),
		started: make(chan struct{}),
		workers: make(map[string]*prefixWorker),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	cfg.Area.Draining = s.draining
	blobs, specs, err := blobstore.Open(blobstore.Config{
		Area:     cfg.Area,
		Endpoint: cfg.Endpoint,
		Members:  cfg.Members,
		Health:   cfg.Health,
		Push:     cfg.Push,
		OnRead:   cfg.OnRead,
		Memory:   cfg.Memory,
		Accept:   s.accept,
	})
	s.blobs = blobs
	if err != nil {
		cfg.Logger.Error("cannot load some files that await upload; their other copies will be used", "error", err)
	}
	if cfg.Ephemeral {
		blobs.Drain()
	}
	for id, spec := range specs {
		tenant := ""
		for _, b := range blobs.Blobs(id) {
			tenant = b.Tenant
		}
		pw := s.acquire(id, tenant)
		pw.links.spec = spec
		pw.resumePurge()
		pw.release()
	}
	writebackpb.RegisterWriteBackServer(cfg.Endpoint, server{Service: s})
	return s
}

// SetCache sets the cache that is updated as changes reach the origin. Call it before any other method. The exception
// is [Service.WithBlobs], which is needed to construct the cache.
func (s *Service) SetCache(c direct.Cache) { s.cache = c }

// Receive implements [transfer.Receiver] for second copies.
func (s *Service) Receive(ctx context.Context, description []byte, size int64, data io.Reader) error {
	return s.blobs.Receive(ctx, description, size, data)
}

// Start starts uploading.
func (s *Service) Start() {
	close(s.started)
	s.tasks.Go(func() {
		for backoff.Sleep(s.ctx, leftoverInterval) == nil {
			s.blobs.RemoveLeftovers()
		}
	})
}

// Close stops all uploads. The next process resumes them. No request may be running.
func (s *Service) Close() {
	for _, pw := range s.all() {
		pw.warnOfBacklog("the node stops")
	}
	s.cancel()
	s.tasks.Wait()
	s.blobs.Close()
}

// acquire returns the worker of a prefix, which keeps running at least until it is released. If tenant is not "", the
// prefix counts against that tenant's limit from then on.
func (s *Service) acquire(id, tenant string) *prefixWorker {
	s.mu.Lock()
	defer s.mu.Unlock()
	pw := s.workers[id]
	if pw == nil {
		pw = newPrefixWorker(s, id, tenant)
		s.workers[id] = pw
		s.tasks.Go(pw.run)
	}
	pw.users++
	pw.tenant = cmp.Or(tenant, pw.tenant)
	return pw
}

// Admit checks whether tenant may mount a.Prefix. A node keeps uploading for a prefix after it is unmounted, and Admit
// limits how many such prefixes one tenant can have on this node. At the limit, it refuses new prefixes with
// [errors.ErrUnsupported]. The tenant "" has no limit.
func (s *Service) Admit(a Access, tenant string) error {
	return s.admit(prefixID(a.Bucket, a.Prefix), tenant)
}

func (s *Service) admit(id, tenant string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if tenant == "" || s.workers[id] != nil {
		return nil
	}
	unmounted := 0
	for _, pw := range s.workers {
		if pw.tenant == tenant && pw.users == 0 {
			unmounted++
		}
	}
	if unmounted >= maxUnmountedPrefixes {
		return fmt.Errorf("%w: %d other prefixes of %s await upload on this node", errors.ErrUnsupported, unmounted,
			tenant)
	}
	return nil
}

func (s *Service) lookup(id string) *prefixWorker {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.workers[id]
}

func (s *Service) all() []*prefixWorker {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.workers))
}

func (s *Service) accept(id, tenant string, spec []byte) (release func(), err error) {
	if err := s.admit(id, tenant); err != nil {
		return nil, err
	}
	pw := s.acquire(id, tenant)
	if err := pw.saveSpec(spec); err != nil {
		pw.release()
		return nil, err
	}
	return pw.release, nil
}

func (s *Service) isAlive(id string) bool {
	matches := func(m member.Member) bool { return m.ID == id && m.State == member.Alive }
	return slices.ContainsFunc(s.cfg.Members(), matches)
}

// draining implements [staging.Area.Draining].
func (s *Service) draining(tenant string) bool {
	return slices.ContainsFunc(s.blobs.PrefixIDs(tenant), func(id string) bool {
		pw := s.lookup(id)
		return pw != nil && pw.problem() == ""
	})
}

// Backlogs returns the backlog of each prefix that has pending changes, or for which this node holds data.
func (s *Service) Backlogs() (list []*report.Backlog) {
	for _, pw := range s.all() {
		if b := pw.backlog(); b.Changes > 0 || b.LocalBytes > 0 {
			list = append(list, b)
		}
	}
	slices.SortFunc(list, func(a, b *report.Backlog) int { return cmp.Compare(a.Uri, b.Uri) })
	return list
}

// Drain makes the node refuse new blobs. It then waits until the node holds no blobs and the currently pending changes
// have reached the origin. It periodically calls report with the number of bytes left. It returns [journal.ErrStuck] if
// the upload of this node's blobs keeps failing for [StuckTimeout].
func (s *Service) Drain(ctx context.Context, report func(remaining int64) error) error {
	s.blobs.Drain()
	ends := make(map[*prefixWorker]uint64)
	for _, pw := range s.all() {
		status, _ := pw.current()
		ends[pw] = status.End
	}
	for healthy := time.Now(); ; {
		var remaining int64
		var stuck error
		waiting := false
		for _, pw := range s.all() {
			status, _ := pw.current()
			b := pw.backlog()
			remaining += b.LocalBytes
			waiting = waiting || pw.purges.current() != nil // a draining node starts no further purge
			waiting = waiting || (b.Error == "" && status.Head < min(ends[pw], status.End))
			if b.Error != "" && b.LocalBytes > 0 {
				stuck = fmt.Errorf("%s: %w: %s", cmp.Or(b.Uri, b.Dir), journal.ErrStuck, b.Error)
			}
		}
		if stuck == nil {
			healthy = time.Now()
		} else if time.Since(healthy) > StuckTimeout {
			return stuck
		}
		if remaining == 0 && !waiting {
			return nil
		}
		if err := errors.Join(report(remaining), backoff.Sleep(ctx, time.Second/4)); err != nil {
			return err
		}
	}
}

// CheckDrained returns an error if a file on this node's disks still awaits upload, or if the disks cannot be checked.
func (s *Service) CheckDrained() error { return s.blobs.CheckEmpty() }

// HasLeftovers reports whether a failed disk holds copies of files that no longer await upload.
func (s *Service) HasLeftovers() bool { return s.blobs.HasLeftovers() }
