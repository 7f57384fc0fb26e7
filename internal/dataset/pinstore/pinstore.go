// Package pinstore keeps the manifests of pinned datasets, so that their files can be listed and
// opened while the origin is unreachable.
//
// A manifest is named by its SHA-256 and stored on five members, in different racks where possible.
// Other members read its blocks on demand. Holders restore lost or damaged copies and delete a
// manifest when no pin refers to it. A [Restorer] uses the manifests to fetch lost data again.
package pinstore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pinstore/pinstorepb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	maxReadBytes     = 1 << 20 // per request
	maxManifestBytes = 4 << 30 // exceeds the manifest of the largest warm-up

	readTimeout = 2 * time.Second // before another holder is tried
	copyTimeout = 5 * time.Minute // for a manifest of the maximum size
)

type ref = dataset.ManifestRef

// Config configures a [Store].
type Config struct {
	Endpoint *rpc.Endpoint
	Table    func() *ring.Table
	Pins     func() []dataset.Pin
	Logger   *slog.Logger

	// Dir is the directory for this member's manifests, or "" if the member has no disk. It is created on demand.
	Dir string
	// Files is the disk space budget for the files in Dir.
	Files *budget.Files
	// GuardIO runs the file operation call with a timeout. If call completes after the timeout, GuardIO calls late.
	GuardIO func(op string, call func() error, late func()) error
}

// A Store is one member's access to the cluster's pin manifests. It is safe for concurrent use. The
// caller must start [Store.Run].
type Store struct {
	cfg    Config
	dir    *directory
	copyMu sync.Mutex // serializes downloads

	mu       sync.Mutex
	outgoing map[ref][]byte // manifests that Save is distributing
	readers  map[ref]*manifest.Reader
}

// New returns a store and registers its RPC service.
func New(cfg Config) *Store {
	dir := &directory{path: cfg.Dir, guard: cfg.GuardIO, files: cfg.Files, charged: make(map[string]int64)}
	dir.chargeExisting()
	s := &Store{cfg: cfg, dir: dir, outgoing: make(map[ref][]byte), readers: make(map[ref]*manifest.Reader)}
	pinstorepb.RegisterManifestsServer(cfg.Endpoint, server{store: s})
	return s
}

// Save builds a manifest from objects, which may be in any order. It returns once all reachable holders have written
// the manifest to disk, and fails if no holder could. In a cluster without disks it returns the zero reference. The
// caller must attach the reference to a pin within ten minutes.
func (s *Store) Save(
	ctx context.Context, header manifest.Header, objects iter.Seq[objstore.Info],
) (dataset.ManifestRef, error) {
	var buf bytes.Buffer
	entries := func(yield func(objstore.Info, error) bool) {
		objects(func(info objstore.Info) bool { return yield(info, nil) })
	}
	if err := manifest.Write(&buf, header, manifest.Sort(ctx, entries, s.dir.scratch())); err != nil {
		return ref{}, err
	}
	r := ref{Digest: sha256.Sum256(buf.Bytes()), Size: int64(buf.Len())}
	s.mu.Lock()
	s.outgoing[r] = buf.Bytes()
	s.mu.Unlock()
	copies, err := s.distribute(ctx, r, s.holders(r))
	s.mu.Lock()
	delete(s.outgoing, r)
	s.mu.Unlock()
	if copies == 0 {
		s.cfg.Logger.Warn("pin manifest not stored on any disk; the dataset cannot be listed during an origin outage",
			"bucket", header.Bucket)
		return ref{}, err
	}
	return r, nil
}

// Readers returns the manifests of the active pins in a bucket, newest first. It omits manifests that it cannot open.
// The manifests list what the nodes' own credentials can see, so they must not be shown to users with other
// credentials.
func (s *Store) Readers(ctx context.Context, b objstore.Bucket) (readers []*manifest.Reader) {
	seen := map[ref]bool{{}: true}
	for _, p := range s.cfg.Pins() {
		if p.Dataset.Origin != b.Origin || !describes(p.Dataset.Bucket, b) || seen[p.Manifest] {
			continue
		}
		seen[p.Manifest] = true
		if reader, err := s.Open(ctx, p.Manifest); err == nil {
			readers = append(readers, reader)
		} else {
			s.cfg.Logger.Debug("cannot open pin manifest", "dataset", dataset.URI(p.Dataset), "error", err)
		}
	}
	slices.SortFunc(readers, func(a, b *manifest.Reader) int { return b.Header.Created.Compare(a.Header.Created) })
	return readers
}

// describes reports whether a pin of the bucket named pinned may apply to b. If b names a branch or tag, any pinned
// commit of the same repository matches.
func describes(pinned string, b objstore.Bucket) bool {
	if b.Traits().Commits && !objstore.IsCommit(b) {
		return pinned == objstore.AtCommit(b.Name, objstore.Revision(pinned))
	}
	return pinned == b.Name
}

// Open returns a reader of a manifest. It fails if no holder can supply the index.
func (s *Store) Open(ctx context.Context, r dataset.ManifestRef) (reader *manifest.Reader, err error) {
	s.mu.Lock()
	reader = s.readers[r]
	s.mu.Unlock()
	if reader != nil {
		return reader, nil
	}
	reader, err = manifest.Open(ctx, s.source(r, s.cfg.Endpoint.Self()), r.Size)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.readers[r] = reader
	return reader, nil
}

func (s *Store) holders(r ref) []string {
	return dataset.Holders(s.cfg.Table(), ring.KeyOfName("manifest", string(r.Digest[:])), dataset.MaxReplicas,
		dataset.Alive)
}

// source returns a reader for a manifest. Each read goes to the member that served the previous one, or initially to
// the member first. After a failure, it tries the holders in random order.
func (s *Store) source(r ref, first string) manifest.Source {
	var preferred atomic.Pointer[string]
	preferred.Store(&first)
	return func(ctx context.Context, p []byte, off int64) (err error) {
		holders := s.holders(r)
		rand.Shuffle(len(holders), func(i, j int) { holders[i], holders[j] = holders[j], holders[i] })
		for _, member := range append([]string{*preferred.Load()}, holders...) {
			err = s.readFrom(ctx, member, r, p, off)
			if err == nil {
				preferred.Store(&member)
				break
			}
		}
		return err
	}
}

func (s *Store) readFrom(ctx context.Context, member string, r ref, p []byte, off int64) error {
	client := pinstorepb.NewManifestsClient(s.cfg.Endpoint.Conn(member))
	for part := range slices.Chunk(p, maxReadBytes) {
		req := &pinstorepb.ReadRequest{Manifest: dataset.EncodeManifestRef(r), Offset: off, Length: int64(len(part))}
		resp, err := client.Read(ctx, req, rpc.Timeout(readTimeout))
		if err != nil {
			return err
		}
		if len(resp.Data) != len(part) {
			return fmt.Errorf("member %s: short read", member)
		}
		off += int64(copy(part, resp.Data))
	}
	return nil
}

type server struct {
	pinstorepb.UnimplementedManifestsServer
	store *Store
}

func (s server) Read(_ context.Context, req *pinstorepb.ReadRequest) (*pinstorepb.ReadResponse, error) {
	data, err := s.store.readLocal(dataset.DecodeManifestRef(req.Manifest), req.Offset, req.Length)
	return &pinstorepb.ReadResponse{Data: data}, err
}

func (s server) Copy(ctx context.Context, req *pinstorepb.CopyRequest) (*pinstorepb.CopyResponse, error) {
	stored, err := s.store.download(ctx, dataset.DecodeManifestRef(req.Manifest), req.From)
	return &pinstorepb.CopyResponse{Stored: stored}, err
}

func (s *Store) readLocal(r ref, offset, length int64) ([]byte, error) {
	if offset < 0 || length < 0 || length > maxReadBytes || offset > r.Size-length {
		return nil, errors.New("read out of range")
	}
	s.mu.Lock()
	data, ok := s.outgoing[r]
	s.mu.Unlock()
	if ok {
		return data[offset : offset+length], nil
	}
	return s.dir.read(r, offset, length)
}

// distribute has the holders download a manifest. It returns the number of copies and one failure.
func (s *Store) distribute(ctx context.Context, r ref, holders []string) (copies int, err error) {
	req := &pinstorepb.CopyRequest{Manifest: dataset.EncodeManifestRef(r), From: s.cfg.Endpoint.Self()}
	stored, failures := rpc.Gather(s.cfg.Endpoint, holders, func(conn grpc.ClientConnInterface) (bool, error) {
		resp, err := pinstorepb.NewManifestsClient(conn).Copy(ctx, req, rpc.Timeout(copyTimeout))
		return resp.GetStored(), err
	})
	for _, id := range holders {
		err = cmp.Or(err, failures[id])
		if stored[id] {
			copies++
		}
	}
	return copies, err
}

// download stores a copy of a manifest. It returns false if this member has no disk.
func (s *Store) download(ctx context.Context, r ref, from string) (bool, error) {
	if r.Size <= 0 || r.Size > maxManifestBytes {
		return false, errors.New("manifest size out of range")
	}
	if s.cfg.Dir == "" {
		return false, nil
	}
	s.copyMu.Lock()
	defer s.copyMu.Unlock()
	if s.dir.has(r) {
		return true, nil
	}
	return true, s.dir.write(ctx, r, s.source(r, from))
}
