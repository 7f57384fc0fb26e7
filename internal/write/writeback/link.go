package writeback

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/write/blobstore"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/writeback/writebackpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc"
)

// A link reaches a prefix with one set of credentials.
type link struct {
	Access
	worker  *prefixWorker
	origins Origins
	log     *journal.Log
	// failedHeartbeat is the [journal.Status.Heartbeat] at which the leader last failed a request.
	failedHeartbeat atomic.Uint64
}

func (pw *prefixWorker) newLink(a Access) *link {
	l := &link{Access: a, worker: pw, origins: pw.service.cfg.Origins}
	l.log = journal.NewLog(journal.Config{
		Prefix:   a.Prefix,
		PrefixID: pw.id,
		Node:     pw.service.self,
		Keys:     pw.service.cfg.Keys,
		Cache:    &pw.cache,
		Observe:  pw.observeState,
		Open:     func() (objstore.Register, error) { return l.writer() },
	})
	pw.mu.Lock()
	defer pw.mu.Unlock()
	pw.uri = strings.TrimSuffix(a.Bucket.Object(objstore.Info{Key: a.Prefix}).URI(), "/")
	return l
}

func (l *link) writer() (objstore.Publisher, error) { return l.Access.writer(l.origins) }

// at returns w with the journal position and time of op attached, if w is an [objstore.TreeLister].
func at(w objstore.Publisher, position uint64, op *journal.Op) objstore.Publisher {
	if lister, ok := w.(objstore.TreeLister); ok {
		return lister.At(position, time.Unix(0, op.Time))
	}
	return w
}

func (l *link) store(ctx context.Context) (objstore.Store, error) {
	return l.origins.Open(ctx, l.Bucket, chunk.Access{Identity: l.Identity()})
}

// head returns the stored object at key. Its ETag is empty if there is none.
func (l *link) head(ctx context.Context, key string) (objstore.Info, error) {
	store, err := l.store(ctx)
	if err != nil {
		return objstore.Info{}, err
	}
	info, err := store.Head(ctx, key)
	if errors.Is(err, objstore.ErrNotExist) {
		return objstore.Info{Key: key}, nil
	}
	return info, err
}

func (l *link) list(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	store, err := l.store(ctx)
	if err != nil {
		return objstore.Page{}, err
	}
	return store.List(ctx, req)
}

// authorize returns an error unless the origin lets l read a stored version.
func (l *link) authorize(ctx context.Context, info objstore.Info) error {
	store, err := l.store(ctx)
	if err != nil || info.Size == 0 {
		return err
	}
	body, err := store.Get(objstore.WithSize(ctx, info.Size), info.Key, info.ETag, 0, 1)
	if err != nil {
		return err
	}
	return body.Close()
}

// sum reads a stored object and returns its checksum. Only recovery needs it.
func (l *link) sum(ctx context.Context, info objstore.Info) (string, error) {
	if info.Size == 0 {
		return blobstore.Sum(nil, 0)
	}
	store, err := l.store(ctx)
	if err != nil {
		return "", err
	}
	body, err := store.Get(ctx, info.Key, info.ETag, 0, info.Size)
	if err != nil {
		return "", err
	}
	defer body.Close()
	return blobstore.Sum(body, info.Size)
}

// sameVersion compares tags as a conditional write does.
func sameVersion(a, b string) bool { return chunk.ParseVersion(a).ETag == chunk.ParseVersion(b).ETag }

// update is like [journal.Log.Update] with retries. change must be idempotent.
func (l *link) update(ctx context.Context, change func(*journal.State) error) (*journal.State, error) {
	for attempt := 0; ; attempt++ {
		s, err := l.log.Update(ctx, change)
		if !errors.Is(err, journal.ErrContended) {
			return s, err
		}
		if _, err := l.reread(ctx, attempt); err != nil {
			return nil, err
		}
	}
}

// retryDelay returns a random delay whose limit doubles with each attempt, up to 1 s.
func retryDelay(attempt int) time.Duration {
	return rand.N(backoff.Exponential(4*time.Millisecond, time.Second, attempt))
}

// reread reads the journal after a [retryDelay].
func (l *link) reread(ctx context.Context, attempt int) (*journal.State, error) {
	if err := backoff.Sleep(ctx, retryDelay(attempt)); err != nil {
		return nil, err
	}
	return l.log.Read(ctx)
}

// links holds the credentials that a node has for a prefix.
type links struct {
	mounts   []*link
	spec     []byte // from the latest mount or peer that wrote
	restored *link  // from an earlier or the current spec; may be nil
	release  func() // of restored
	failures int    // selects the credentials for background work
}

// reachLeader reports whether s has a leader that has not failed a request of these links since its last renewal.
func (ls *links) reachLeader(s journal.Status) bool {
	failed := func(l *link) bool { return l != nil && l.failedHeartbeat.Load() == s.Heartbeat }
	return s.Leader != "" && !failed(ls.restored) && !slices.ContainsFunc(ls.mounts, failed)
}

func (pw *prefixWorker) saveSpec(spec []byte) error {
	pw.mu.Lock()
	pw.links.spec = spec
	pw.mu.Unlock()
	return pw.service.blobs.SaveSpec(pw.id, spec)
}

// connect returns the link for background work. After each failure it tries other credentials.
func (pw *prefixWorker) connect(ctx context.Context) (*link, error) {
	pw.mu.Lock()
	ls := pw.links
	pw.mu.Unlock()
	i := ls.failures % (len(ls.mounts) + 1)
	if i < len(ls.mounts) {
		return ls.mounts[i], nil
	}
	if ls.restored != nil && bytes.Equal(ls.restored.Spec(), ls.spec) {
		return ls.restored, nil
	}
	a, release, err := pw.service.cfg.Connect(ctx, ls.spec)
	if err == nil && prefixID(a.Bucket, a.Prefix) != pw.id {
		release()
		err = errors.New("this node's configuration selects another origin")
	}
	if err != nil {
		return nil, fmt.Errorf("no credentials for the prefix: %w", err)
	}
	a.Spec = func() []byte { return ls.spec }
	l := pw.newLink(a)
	pw.mu.Lock()
	defer pw.mu.Unlock()
	pw.links.release()
	pw.links.restored = l
	pw.links.release = release
	return l, nil
}

// linkOf returns a link with the given identity, or nil.
func (pw *prefixWorker) linkOf(id chunk.Identity) *link {
	pw.mu.Lock()
	candidates := append(slices.Clone(pw.links.mounts), pw.links.restored)
	pw.mu.Unlock()
	for _, l := range candidates {
		if l != nil && l.Identity() == id {
			return l
		}
	}
	return nil
}

// shareSpec offers working credentials to the holders of pending data, whose own may have expired.
func (pw *prefixWorker) shareSpec(ctx context.Context, l *link, s *journal.State) {
	holders := make(map[string]bool)
	for _, op := range s.Pending() {
		if op.Blob.ID != "" && s.Authentic {
			holders[op.Blob.Holders[0]] = true
			holders[op.Blob.Holders[1]] = true
		}
	}
	req := &writebackpb.OfferSpecRequest{PrefixId: pw.id, Spec: l.Spec()}
	offer := func(conn grpc.ClientConnInterface) (*writebackpb.OfferSpecResponse, error) {
		return writebackpb.NewWriteBackClient(conn).OfferSpec(ctx, req)
	}
	rpc.Gather(pw.service.cfg.Endpoint, slices.Collect(maps.Keys(holders)), offer)
}

func (s server) OfferSpec(
	_ context.Context, req *writebackpb.OfferSpecRequest,
) (*writebackpb.OfferSpecResponse, error) {
	pw := s.lookup(req.PrefixId)
	if pw == nil || pw.problem() == "" {
		return &writebackpb.OfferSpecResponse{}, nil
	}
	release, err := s.accept(req.PrefixId, "", req.Spec)
	if err == nil {
		release()
	}
	return &writebackpb.OfferSpecResponse{}, err
}
