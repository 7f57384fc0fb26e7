// Package write selects how a writable mount stores its changes.
//
// A mount has one of two kinds of durability. With bucket durability (package direct), close waits until the origin has
// the file. With peer durability (package writeback), close waits for a copy on a second node (package blobstore) and
// for an entry in an ordered log at the origin (package journal). Peer durability is refused if other nodes could not
// upload on the mount's behalf, or if the origin lacks the atomic conditional writes that the log needs. A mount of a
// directory can also have its changes copied to a bucket (package archive).
package write

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/write/archive"
	"github.com/shardwell/shardwell/internal/write/direct"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/notice"
	"github.com/shardwell/shardwell/internal/write/writeback"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/dir"
	"github.com/shardwell/shardwell/objstore/origin"
)

// A Service connects writable mounts to their storage. All fields are required and must not change
// after the first call. It is safe for concurrent use.
type Service struct {
	Node      config.Config
	Area      *staging.Area
	Origins   *origin.Pool
	Metadata  objstore.MetadataSource
	Cache     direct.Cache
	Writeback *writeback.Service
	Archives  *archive.Service
	Notices   *notice.Service
	Logger    *slog.Logger
}

// Prepare checks that a new mount can write to its origin with the requested durability. It does nothing for a
// read-only mount. It fails if the origin refuses writes or does not support that durability. It also refuses bucket
// durability while the prefix's journal has changes that await upload, because the mount would not see them.
func (s *Service) Prepare(ctx context.Context, m *mount.Mount) error {
	if !m.Options.Writable {
		return nil
	}
	if err := s.prepare(ctx, m); err != nil {
		return fmt.Errorf("cannot write to %s: %w", m.URI, err)
	}
	warn(m, m.Capabilities().Warning())
	if err := s.prepareArchive(ctx, m); err != nil {
		return fmt.Errorf("cannot archive %s to %s: %w", m.URI, m.Options.Archive, err)
	}
	if m.Warning != "" {
		s.Logger.Warn(m.Warning, "mount", m.URI)
	}
	return nil
}

func (s *Service) prepare(ctx context.Context, m *mount.Mount) error {
	writer, err := s.origins(m).Writer(m.Bucket, m.Principal.Identity())
	if err != nil {
		return err
	}
	cfg := writable.Config{
		Bucket:   m.Bucket,
		Prefix:   m.Prefix,
		Metadata: m.Principal.Metadata(s.Metadata),
		Backend:  s.direct(m),
	}
	check := func(ctx context.Context) error { return writable.Check(ctx, cfg) }
	if err := s.Origins.FailFast(ctx, m.Bucket, check); err != nil {
		return s.advise(m, err)
	}
	peer := m.Options.Durability == config.DurabilityPeer
	var peek sync.WaitGroup
	var state *journal.State
	var peekErr error
	peekCtx, cancel := context.WithCancel(ctx)
	defer peek.Wait()
	defer cancel()
	if !peer {
		peek.Go(func() { state, peekErr = journal.Peek(peekCtx, writer, m.Prefix) })
	}
	if err := s.probe(ctx, m, writer, peer); err != nil {
		return s.advise(m, err)
	}
	if peer {
		return s.preparePeer(ctx, m, writer)
	}
	if m.Capabilities().DeniesDeletion() {
		warn(m, "the credentials may not delete objects (s3:DeleteObject), so deletions and renames will fail")
	}
	peek.Wait()
	if peekErr != nil {
		return peekErr
	}
	if pending := len(state.Pending()); pending > 0 {
		return fmt.Errorf(
			"%d changes with peer durability are not uploaded yet: wait, or mount with --durability peer; "+
				"if this is a copy of a running job, copy it again after `shardwell sync`",
			pending,
		)
	}
	return nil
}

// advise adds advice to err, the result of a test of m's writes, if m could do without the node's encryption.
func (s *Service) advise(m *mount.Mount, err error) error {
	principal := m.Principal
	if m.Archive != nil {
		principal = m.Archive.Principal
	}
	if principal.IsNode() {
		return err
	}
	return m.Options.AdviseOnEncryption(err, s.Node)
}

// admitPeer returns the reason why m, whose writer is w, cannot have peer durability, or nil.
func (s *Service) admitPeer(m *mount.Mount, w objstore.Publisher) error {
	if m.Capabilities().DeniesDeletion() { // an acknowledged deletion would block the upload
		return fmt.Errorf("%w: the credentials may not delete objects (s3:DeleteObject)", objstore.ErrPermission)
	}
	if directory, ok := w.(*dir.Writer); ok {
		if err := directory.CheckPut(m.Prefix + objstore.JournalName); err != nil {
			return err
		}
	}
	if err := m.CheckSealable(s.Node); err != nil {
		return err
	}
	return s.Writeback.Admit(accessOf(m), tenantOf(m))
}

func (s *Service) preparePeer(ctx context.Context, m *mount.Mount, w objstore.Publisher) (err error) {
	if err := s.admitPeer(m, w); err != nil {
		return fmt.Errorf("peer durability is not possible; remove the cause or use bucket durability: %w", err)
	}
	m.Generation, err = s.Writeback.Format(ctx, accessOf(m))
	// The check follows Format, because a volume may create the journal at any time until then.
	directory, isDir := w.(*dir.Writer)
	if isDir && m.Tenant == "" && directory.SharesWithTenants(m.Prefix+objstore.JournalName) {
		return fmt.Errorf("%w: its journal belongs to volumes, which could change the files of this mount: "+
			"use another directory, or mount with --durability bucket", objstore.ErrPermission)
	}
	if m.Bucket.Scheme() == chunk.SchemeGCS {
		m.Warning = "GCS replaces the journal at most once per second, so changes with peer durability take seconds"
	}
	if !s.Writeback.HasPeer() {
		m.Warning = "using bucket durability until this node and another one have cache disks and are in the cluster"
	}
	return err
}

// Configure sets the write backend and the write options in c for the mount m. It uses the durability that
// [Service.Prepare] selected.
func (s *Service) Configure(m *mount.Mount, c *fuse.Config) {
	if m.Options.Writable {
		c.Metadata = objstore.WithLivePrefixes(c.Metadata, m.Capabilities())
		c.Cluster = s.Notices.Bucket(m.Bucket)
		c.Changed = s.Notices.Bucket(m.Bucket).Announcer(m.Prefix)
		c.LazyAppends = lazyAppends(m.Options)
		c.AtomicFiles = m.Options.AtomicFiles
		c.CloseTimeout = time.Duration(m.Options.CloseTimeout)
		c.Retrying = func(key string, since time.Time) error {
			return s.Origins.Retrying(m.Bucket, since, key, path.Dir(key)+"/", m.Prefix+objstore.JournalName)
		}
	}
	switch {
	case m.Generation != "":
		stored := objstore.WithLivePrefixes(m.Principal.Metadata(s.Metadata), m.Capabilities())
		client := s.Writeback.Open(accessOf(m), stored, tenantOf(m), m.Generation)
		c.Metadata = client
		m.Backlog = client.Backlog
		m.OnClose = client.Close
		c.Writes = peerBackend{client, s.direct(m), s.withArchive(m, client)}
	case m.Archive != nil:
		c.Writes = archivedBackend{s.direct(m), s.withArchive(m, writable.Immediate)}
	case m.Options.Writable:
		c.Writes = s.direct(m)
	}
}

func (s *Service) direct(m *mount.Mount) *direct.Backend {
	return &direct.Backend{
		Bucket:   m.Bucket,
		Prefix:   m.Prefix,
		Identity: m.Principal.Identity,
		Tenant:   tenantOf(m),
		Area:     s.Area,
		Origins:  s.origins(m),
		Cache:    s.Cache,

		DeniesDeletion: m.Capabilities().DeniesDeletion(),
	}
}

// origins returns the source of m's writers.
func (s *Service) origins(m *mount.Mount) direct.Origins {
	if m.Tenant == "" {
		return probedOrigins{s.Origins, m}
	}
	return probedOrigins{tenantOrigins{s.Origins, m.Tenant}, m}
}

// probedOrigins configures the writers of a mount's bucket with the mount's encryption and probed capabilities.
type probedOrigins struct {
	origins direct.Origins
	mount   *mount.Mount
}

func (o probedOrigins) Writer(b objstore.Bucket, id chunk.Identity) (objstore.Publisher, error) {
	w, err := o.origins.Writer(b, id)
	if err != nil || b != o.mount.Bucket {
		return w, err
	}
	return objstore.Encrypted(objstore.Using(w, o.mount.Capabilities()), encryptionOf(o.mount))
}

// tenantOrigins makes writers count against their tenant's request limit. It also applies the tenant's restrictions to
// writers of directory origins, where no credentials limit access.
type tenantOrigins struct {
	pool   *origin.Pool
	tenant string
}

func (o tenantOrigins) Writer(b objstore.Bucket, id chunk.Identity) (objstore.Publisher, error) {
	w, err := o.pool.TenantWriter(b, id, o.tenant)
	if directory, ok := w.(*dir.Writer); ok {
		return directory.ForTenant()
	}
	return w, err
}

// Connector returns the function for [writeback.Config.Connect].
func Connector(u mount.Unsealer) func(context.Context, []byte) (writeback.Access, func(), error) {
	return func(ctx context.Context, sealed []byte) (writeback.Access, func(), error) {
		m, err := u.Unseal(ctx, sealed)
		if err != nil {
			return writeback.Access{}, nil, err
		}
		return accessOf(m), m.ReleaseCredentials, nil
	}
}

func accessOf(m *mount.Mount) writeback.Access {
	return writeback.Access{
		Bucket:       m.Bucket,
		Prefix:       m.Prefix,
		Identity:     m.Principal.Identity,
		Spec:         m.Sealed,
		Capabilities: m.Capabilities(),
		Encryption:   encryptionOf(m),
		IsTenant:     m.Tenant != "",
	}
}

// encryptionOf returns the encryption at the origin of m. With an archive, the options apply to that instead.
func encryptionOf(m *mount.Mount) objstore.Encryption {
	if m.Archive != nil {
		return objstore.Encryption{}
	}
	return m.Options.Encryption()
}

// warn adds text, which may be empty, to the warning of m.
func warn(m *mount.Mount, text string) { m.Warning = strings.Trim(m.Warning+"; "+text, "; ") }

// tenantOf returns the party to which the files of m are charged.
func tenantOf(m *mount.Mount) string {
	if m.Principal.IsNode() {
		return m.Tenant
	}
	return cmp.Or(m.Tenant, string(m.Principal.Identity()))
}

// peerBackend implements [writable.Backend] and [writable.WriteBehind]. The writeback service updates
// the cache when a change reaches the origin.
type peerBackend struct {
	*writeback.Client
	direct *direct.Backend
	tiers  writable.WriteBehind // the client, followed by the archive if there is one
}

var _ writable.WriteBehind = peerBackend{}

func (p peerBackend) Names() (objstore.Namespace, error) { return p.Client, nil }
func (p peerBackend) Origin() (objstore.Writer, error)   { return p.direct.Origin() }
func (p peerBackend) Stats() *staging.Stats              { return p.direct.Stats() }
func (p peerBackend) Removed(objstore.Info)              {}
func (p peerBackend) DecidesRemovals() bool              { return true }

func (p peerBackend) Leases() (objstore.Leases, error) {
	leases, err := p.direct.Leases()
	if err != nil || p.direct.Bucket.IsObjectStore() {
		return leases, err
	}
	return rootLeases{leases, p.direct.Prefix}, nil
}

func (p peerBackend) Progress(ctx context.Context, end uint64) (writable.Progress, error) {
	return p.tiers.Progress(ctx, end)
}

func (p peerBackend) Store(ctx context.Context, f *staging.File, key, previous string) (objstore.Info, error) {
	info, err := p.Client.Store(ctx, f, key, previous)
	if errors.Is(err, journal.ErrDiscarded) || errors.Is(err, journal.ErrUnusable) {
		err = fmt.Errorf("%w: %w", writable.ErrUnusable, err)
	}
	return info, err
}

func (p peerBackend) Moved(ctx context.Context, m objstore.Moved) {
	if !journal.IsPending(m.To.ETag) {
		p.direct.Moved(ctx, m)
	}
}
