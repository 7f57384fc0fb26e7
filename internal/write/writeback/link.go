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
	"time"

	"google.golang.org/grpc"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/replica"
	"github.com/shardwell/shardwell/internal/write/writeback/writebackpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc"
)

// A link reaches a volume with one set of credentials.
type link struct {
	Access
	origins Origins
	log     *journal.Log
}

func (v *volume) newLink(a Access) *link {
	l := &link{Access: a, origins: v.service.cfg.Origins}
	l.log = journal.NewLog(journal.Config{
		Prefix: a.Prefix, Volume: v.id, Keys: v.service.cfg.Keys, Cache: &v.cache, Observe: v.observe,
		Open: func() (objstore.Register, error) { return l.writer() },
	})
	v.mu.Lock()
	defer v.mu.Unlock()
	v.uri = strings.TrimSuffix(a.Bucket.Object(objstore.Info{Key: a.Prefix}).URI(), "/")
	return l
}

func (l *link) writer() (objstore.Publisher, error) { return l.origins.Writer(l.Bucket, l.Identity()) }

// at returns a writer for the operation at a position in the journal.
func at(w objstore.Publisher, position uint64) objstore.Publisher {
	if lister, ok := w.(objstore.TreeLister); ok {
		return lister.At(position)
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
		return replica.Sum(nil, 0)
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
	return replica.Sum(body, info.Size)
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

// reread reads the journal after a random delay that doubles with each attempt, up to 1 s.
func (l *link) reread(ctx context.Context, attempt int) (*journal.State, error) {
	if err := backoff.Sleep(ctx, rand.N(backoff.Exponential(4*time.Millisecond, time.Second, attempt))); err != nil {
		return nil, err
	}
	return l.log.Read(ctx)
}

// links holds the credentials that a node has for a volume.
type links struct {
	mounts   []*link
	spec     []byte // from the latest mount or peer that wrote
	restored *link  // from an earlier or the current spec; may be nil
	release  func() // of restored
	failures int    // selects the credentials for background work
}

func (v *volume) saveSpec(spec []byte) error {
	v.mu.Lock()
	v.links.spec = spec
	v.mu.Unlock()
	return v.service.blobs.SaveSpec(v.id, spec)
}

// connect returns the link for background work. After each failure it tries other credentials.
func (v *volume) connect(ctx context.Context) (*link, error) {
	v.mu.Lock()
	ls := v.links
	v.mu.Unlock()
	if i := ls.failures % (len(ls.mounts) + 1); i < len(ls.mounts) {
		return ls.mounts[i], nil
	}
	if ls.restored != nil && bytes.Equal(ls.restored.Spec(), ls.spec) {
		return ls.restored, nil
	}
	a, release, err := v.service.cfg.Connect(ctx, ls.spec)
	if err == nil && volumeID(a.Bucket, a.Prefix) != v.id {
		release()
		err = errors.New("this node's configuration selects another origin")
	}
	if err != nil {
		return nil, fmt.Errorf("no credentials for the volume: %w", err)
	}
	a.Spec = func() []byte { return ls.spec }
	l := v.newLink(a)
	v.mu.Lock()
	defer v.mu.Unlock()
	v.links.release()
	v.links.restored, v.links.release = l, release
	return l, nil
}

// linkOf returns a link with the given identity, or nil.
func (v *volume) linkOf(id chunk.Identity) *link {
	v.mu.Lock()
	candidates := append(slices.Clone(v.links.mounts), v.links.restored)
	v.mu.Unlock()
	for _, l := range candidates {
		if l != nil && l.Identity() == id {
			return l
		}
	}
	return nil
}

// shareSpec offers working credentials to the holders of pending data, whose own may have expired.
func (v *volume) shareSpec(ctx context.Context, l *link, s *journal.State) {
	holders := make(map[string]bool)
	for _, op := range s.Pending() {
		if op.Blob.ID != "" && s.Authentic {
			holders[op.Blob.Holders[0]], holders[op.Blob.Holders[1]] = true, true
		}
	}
	req := &writebackpb.OfferSpecRequest{Volume: v.id, Spec: l.Spec()}
	offer := func(conn grpc.ClientConnInterface) (*writebackpb.OfferSpecResponse, error) {
		return writebackpb.NewWriteBackClient(conn).OfferSpec(ctx, req)
	}
	rpc.Gather(v.service.cfg.Endpoint, slices.Collect(maps.Keys(holders)), offer)
}

func (s server) OfferSpec(
	_ context.Context, req *writebackpb.OfferSpecRequest,
) (*writebackpb.OfferSpecResponse, error) {
	if v := s.lookup(req.Volume); v == nil || v.problem() == "" {
		return &writebackpb.OfferSpecResponse{}, nil
	}
	release, err := s.accept(req.Volume, "", req.Spec)
	if err == nil {
		release()
	}
	return &writebackpb.OfferSpecResponse{}, err
}
