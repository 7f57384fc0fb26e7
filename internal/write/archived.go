package write

import (
	"context"
	"errors"

	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/internal/write/archive"
	"github.com/shardwell/shardwell/internal/write/direct"
	"github.com/shardwell/shardwell/objstore"
)

// prepareArchive probes the archive of m, if it has one.
func (s *Service) prepareArchive(ctx context.Context, m *mount.Mount) error {
	if m.Archive == nil {
		return nil
	}
	checkCtx, cancel := context.WithTimeout(ctx, objstore.LinkCheckTimeout)
	defer cancel()
	a := m.Archive
	err := objstore.CheckNoLink(checkCtx, a.Principal.Metadata(s.Metadata), objstore.Query{Bucket: a.Bucket}, a.Prefix)
	if err != nil {
		return err
	}
	access := s.archiveAccess(m)
	warning, err := s.Archives.Prepare(ctx, &access)
	m.SetCapabilities(access.Capabilities) // the writer of a directory needs none
	warn(m, warning)
	return s.advise(m, err)
}

// withArchive starts an archive client for m, and returns a WriteBehind whose progress includes the archive. If m has
// no archive, it returns origin.
func (s *Service) withArchive(m *mount.Mount, origin writable.WriteBehind) writable.WriteBehind {
	if m.Archive == nil {
		return origin
	}
	client := s.Archives.Open(s.archiveAccess(m))
	if m.Generation == "" {
		m.Backlog = client.Backlog
		m.OnClose = client.Close
		return archived{origin, client}
	}
	originBacklog := m.Backlog
	m.Backlog = func() *report.Backlog { // prefers a failing backlog, then the directory's if it has changes
		first := originBacklog()
		last := client.Backlog()
		if first.Error != "" || (first.Changes > 0 && last.Error == "") {
			return first
		}
		return last
	}
	closeOrigin := m.OnClose
	m.OnClose = func() {
		closeOrigin()
		client.Close()
	}
	return archived{origin, client}
}

func (s *Service) archiveAccess(m *mount.Mount) archive.Access {
	a := archiveOf(m)
	a.Spec = m.Sealed
	if m.CheckSealable(s.Node) != nil {
		a.Spec = func() []byte { return nil }
	}
	return a
}

func archiveOf(m *mount.Mount) archive.Access {
	return archive.Access{
		Dir:        m.Bucket,
		DirPrefix:  m.Prefix,
		Bucket:     m.Archive.Bucket,
		Prefix:     m.Archive.Prefix,
		Identity:   m.Archive.Principal.Identity,
		Tenant:     m.Tenant,
		Encryption: m.Options.Encryption(),
		Release:    m.ReleaseCredentials,

		Capabilities: m.Capabilities(),
	}
}

// ArchiveConnector returns the function for [archive.Config.Connect].
func ArchiveConnector(u mount.Unsealer) func(context.Context, []byte) (archive.Access, error) {
	return func(ctx context.Context, sealed []byte) (archive.Access, error) {
		m, err := u.Unseal(ctx, sealed)
		if err != nil {
			return archive.Access{}, err
		}
		if m.Archive == nil {
			m.ReleaseCredentials()
			return archive.Access{}, errors.New("the saved mount has no archive")
		}
		return archiveOf(m), nil
	}
}

// archived reports the progress of copying to an archive. That includes changes that have yet to reach the directory.
type archived struct {
	writable.WriteBehind
	client *archive.Client
}

func (a archived) Progress(ctx context.Context, end uint64) (writable.Progress, error) {
	if p, err := a.WriteBehind.Progress(ctx, 0); err != nil || p.Fatal != "" {
		return p, err
	}
	return a.client.Progress(ctx, end)
}

// archivedBackend has bucket durability, and reports the progress of the archive.
type archivedBackend struct {
	*direct.Backend
	writable.WriteBehind
}
