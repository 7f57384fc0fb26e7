// Package volume implements the node side of dynamically provisioned Kubernetes volumes.
//
// The CSI controller has no connection to any origin. It sends each operation to one node, whose
// [Service] performs it with the tenant's access. [Tunings] replicates the settings of modified
// volumes, so that mounts do not depend on the controller. See docs/design/volumes.md.
package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/internal/api/remote"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/snapshot"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/objstore/origin"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	shortTimeout = time.Minute
	// longTimeout allows two listings of about 15 million objects at 100 ms per page.
	longTimeout = time.Hour
	// parallelObjects is the number of objects that one call copies or deletes at a time.
	parallelObjects = 32
)

// None is an empty request or response.
type None = struct{}

// Methods that the controller calls. All are idempotent.
var (
	// Check verifies that a volume can be mounted. A read-only volume without objects fails with
	// [objstore.ErrNotExist].
	Check = remote.Method[remote.Access, None]{Name: "volume.Check", Timeout: shortTimeout}
	// MakeDir creates the directory of a writable volume.
	MakeDir = remote.Method[remote.Access, None]{Name: "volume.MakeDir", Timeout: shortTimeout}
	// Purge deletes the directory of a writable volume and all objects in it.
	Purge = remote.Method[remote.Access, None]{Name: "volume.Purge", Timeout: longTimeout}
	// Snapshot records several volumes together and returns a LOCATION@ID for each. It replaces
	// existing manifests. It fails with [objstore.ErrChanged] if any volume changes meanwhile.
	Snapshot = remote.Method[[]Manifest, []string]{Name: "volume.Snapshot", Timeout: longTimeout}
	// DeleteSnapshot deletes a manifest.
	DeleteSnapshot = remote.Method[Manifest, None]{Name: "volume.DeleteSnapshot", Timeout: shortTimeout}
	// Restore copies the objects of a snapshot, except those that the destination already has.
	Restore = remote.Method[Copy, None]{Name: "volume.Restore", Timeout: longTimeout}
	// Tune calls [Tunings.Update].
	Tune = remote.Method[[]Update, None]{Name: "volume.Tune", Timeout: shortTimeout}
	// MaxQuota returns the largest quota that a volume may have, in bytes, or zero for no limit.
	MaxQuota = remote.Method[None, int64]{Name: "volume.MaxQuota", Timeout: shortTimeout}
)

// A Service performs the controller's requests. All fields are required.
type Service struct {
	Node    config.Config
	Auth    *auth.Authorizer
	Origins *origin.Pool
	Disks   *disk.Set // for temporary files
	Tunings *Tunings
}

// Register serves the package's methods on e.
func (s *Service) Register(e *rpc.Endpoint) {
	Check.Handle(e, withoutResponse(s.check))
	MakeDir.Handle(e, withoutResponse(s.makeDir))
	Purge.Handle(e, withoutResponse(s.purge))
	Snapshot.Handle(e, s.snapshot)
	DeleteSnapshot.Handle(e, withoutResponse(s.deleteSnapshot))
	Restore.Handle(e, withoutResponse(s.restore))
	Tune.Handle(e, withoutResponse(s.Tunings.Update))
	MaxQuota.Handle(e, func(context.Context, None) (int64, error) { return int64(s.Node.Quota), nil })
}

func withoutResponse[Req any](f func(context.Context, Req) error) func(context.Context, Req) (None, error) {
	return func(ctx context.Context, req Req) (None, error) { return None{}, f(ctx, req) }
}

// A directory is an open volume. Its user must close the Principal.
type directory struct {
	remote.Directory
	store     objstore.Store
	writer    objstore.Publisher // nil unless the volume is writable
	snapshots *snapshot.Client
}

func (s *Service) open(ctx context.Context, a remote.Access) (d directory, err error) {
	if d.Directory, err = a.Open(ctx, s.Node, s.Auth); err != nil {
		return d, err
	}
	p := d.Principal
	d.snapshots = snapshot.ClientFor(d.Options, s.Origins, p)
	if d.store, err = s.Origins.Open(ctx, p.Bucket(), p.Access()); err == nil && d.Options.Writable {
		d.writer, err = s.Origins.Writer(p.Bucket(), p.Identity())
	}
	if err != nil {
		p.Close()
	}
	return d, err
}

// modify calls f with a writable volume. It refuses the root of a bucket, which is never a
// provisioned directory.
func (s *Service) modify(ctx context.Context, a remote.Access, f func(directory) error) error {
	d, err := s.open(ctx, a)
	if err != nil {
		return err
	}
	defer d.Principal.Close()
	if d.writer == nil || d.Prefix == "" || !d.Principal.Bucket().IsS3() {
		return fmt.Errorf("%w: %s is not a writable directory in an S3 bucket", objstore.ErrInvalid, a.URI)
	}
	return f(d)
}

func (s *Service) check(ctx context.Context, a remote.Access) error {
	if err := mount.Validate(s.Node, a.URI, a.Options, a.Tenant); err != nil {
		return err
	}
	d, err := s.open(ctx, a)
	if err != nil {
		return err
	}
	defer d.Principal.Close()
	return s.Origins.FailFast(ctx, d.Principal.Bucket(), d.Principal.Identity(), d.Prefix, func(ctx context.Context) error {
		if d.Options.Snapshot != "" {
			_, err := d.openSnapshot(ctx)
			return err
		}
		page, err := d.store.List(ctx, objstore.ListRequest{Prefix: d.Prefix, Delimiter: "/", Limit: 1})
		if err == nil && len(page.Objects)+len(page.Prefixes) == 0 && page.Next == "" && d.writer == nil && d.Prefix != "" {
			err = fmt.Errorf("%s: %w: the prefix is empty", a.URI, objstore.ErrNotExist)
		}
		return err
	})
}

func (s *Service) makeDir(ctx context.Context, a remote.Access) error {
	return s.modify(ctx, a, func(d directory) error { return d.writer.MakeDir(ctx, d.Prefix) })
}

func (s *Service) purge(ctx context.Context, a remote.Access) error {
	err := s.modify(ctx, a, func(d directory) error {
		if err := journal.Retire(ctx, d.writer, d.Prefix); err != nil {
			return err
		}
		objects := snapshot.Paginate(ctx, d.store.List, objstore.ListRequest{Prefix: d.Prefix})
		dirs, err := eachFile(ctx, objects, d.Prefix, func(ctx context.Context, info objstore.Info) error {
			return d.writer.Delete(ctx, info.Key, "")
		})
		if err != nil {
			return err
		}
		for _, dir := range slices.Backward(dirs) { // some servers remove only empty directories
			if err := d.removeDir(ctx, dir); err != nil {
				return err
			}
		}
		_ = d.writer.AbortUploads(ctx, d.Prefix, time.Now()) // its permissions are optional
		return nil
	})
	if errors.Is(err, objstore.ErrNoBucket) {
		return nil
	}
	return err
}

// removeDir deletes a directory marker. It succeeds if the marker is already gone, which versitygw
// reports as an error while the directory contains old versions.
func (d directory) removeDir(ctx context.Context, dir string) error {
	err := d.writer.RemoveDir(ctx, dir)
	if err != nil {
		if _, headErr := d.store.Head(ctx, dir); errors.Is(headErr, objstore.ErrNotExist) {
			return nil
		}
	}
	return err
}

// maxDirs bounds the memory for the directory markers of one volume to 100 MiB.
const maxDirs = 100_000

// eachFile calls f concurrently for the entries under prefix, except directory markers. It returns
// those and prefix itself, sorted. The entries are not trusted.
func eachFile(ctx context.Context, entries manifest.Entries, prefix string, f func(context.Context, objstore.Info) error) ([]string, error) {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelObjects + 1)
	dirs := []string{prefix}
	group.Go(func() error {
		for info, err := range entries {
			switch {
			case err != nil:
				return err
			case ctx.Err() != nil:
				return ctx.Err()
			case info.Key == prefix || !strings.HasPrefix(info.Key, prefix):
			case slices.Contains(strings.Split(info.Key, "/"), ".."): // a server could resolve it
				return fmt.Errorf("%w: key %q is not a valid path: delete that object", objstore.ErrInvalid, info.Key)
			case len(dirs) > maxDirs:
				return fmt.Errorf("%w: %s has more than %d directories", objstore.ErrInvalid, prefix, maxDirs)
			case strings.HasSuffix(info.Key, "/"):
				dirs = append(dirs, info.Key)
			default:
				group.Go(func() error { return f(ctx, info) })
			}
		}
		return nil
	})
	err := group.Wait()
	slices.Sort(dirs)
	return dirs, err
}
