package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/internal/api/kubernetes/kubernetespb"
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

// parallelObjects is the number of objects that one call copies or deletes at a time.
const parallelObjects = 32

// A VolumeService performs the CSI controller's requests. All fields are required.
type VolumeService struct {
	Node    config.Config
	Auth    *auth.Authorizer
	Origins *origin.Pool
	Disks   *disk.Set      // for temporary files
	Budget  *budget.Budget // charged for the temporary files
	Tunings *Tunings
}

// Register registers the handlers for the volume operations of [Client] on e.
func (s *VolumeService) Register(e *rpc.Endpoint) {
	kubernetespb.RegisterVolumesServer(e, volumeServer{service: s})
}

// A directory is an open volume. Its user must close the Principal.
type directory struct {
	Directory
	store     objstore.Store
	writer    objstore.Publisher // nil unless the volume is writable
	snapshots *snapshot.Client
}

func (s *VolumeService) open(ctx context.Context, a Access) (d directory, err error) {
	d.Directory, err = a.Open(ctx, s.Node, s.Auth)
	if err != nil {
		return d, err
	}
	p := d.Principal
	d.snapshots = snapshot.ClientFor(d.Options, s.Origins, p)
	d.store, err = s.Origins.Open(ctx, p.Bucket(), p.Access())
	if err == nil && d.Options.Writable {
		d.writer, err = s.Origins.Writer(p.Bucket(), p.Identity())
		if err == nil {
			d.writer, err = objstore.Encrypted(d.writer, d.Options.Encryption())
		}
	}
	if err != nil {
		p.Close()
	}
	return d, err
}

// modify calls f with a writable volume. It refuses the root of a bucket, which is never a
// provisioned directory.
func (s *VolumeService) modify(ctx context.Context, a Access, f func(directory) error) error {
	d, err := s.open(ctx, a)
	if err != nil {
		return err
	}
	defer d.Principal.Close()
	if d.writer == nil || d.Prefix == "" || !d.Principal.Bucket().IsObjectStore() {
		return fmt.Errorf("%w: %s is not a writable directory in a bucket", objstore.ErrInvalid, a.URI)
	}
	if a.Credentials.Given() {
		return d.Options.AdviseOnEncryption(f(d), s.Node)
	}
	return f(d)
}

func (s *VolumeService) check(ctx context.Context, a Access) error {
	if err := mount.Validate(s.Node, a.URI, a.Options, a.Tenant); err != nil {
		return err
	}
	d, err := s.open(ctx, a)
	if err != nil {
		return err
	}
	defer d.Principal.Close()
	return s.Origins.FailFast(ctx, d.Principal.Bucket(), func(ctx context.Context) error {
		if d.Options.Snapshot != "" {
			_, err := d.openSnapshot(ctx)
			return err
		}
		page, err := d.store.List(ctx, objstore.ListRequest{Prefix: d.Prefix, Delimiter: "/", Limit: 1})
		if err != nil || len(page.Objects)+len(page.Prefixes) > 0 || page.Next != "" {
			return err
		}
		q := objstore.Query{Bucket: d.Principal.Bucket()}
		err = objstore.CheckNoLink(ctx, objstore.Uncached(d.store), q, d.Prefix)
		if err == nil && d.writer == nil && d.Prefix != "" {
			err = fmt.Errorf("%s: %w: the prefix is empty", a.URI, objstore.ErrNotExist)
		}
		return err
	})
}

func (s *VolumeService) makeDir(ctx context.Context, a Access) error {
	return s.modify(ctx, a, func(d directory) error { return d.writer.MakeDir(ctx, d.Prefix) })
}

func (s *VolumeService) purge(ctx context.Context, a Access) error {
	err := s.modify(ctx, a, func(d directory) error {
		if err := journal.Retire(ctx, d.writer, d.Prefix); err != nil {
			return err
		}
		objects := snapshot.Paginate(ctx, d.store.List, objstore.ListRequest{Prefix: d.Prefix})
		dirs, err := eachFile(ctx, objects, d.Prefix, func(ctx context.Context, info objstore.Info) error {
			return d.writer.Delete(ctx, info.Key, "", objstore.AnyObject)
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
	err := d.writer.RemoveDir(ctx, dir, objstore.AnyObject)
	if err != nil {
		if _, headErr := d.store.Head(ctx, dir); errors.Is(headErr, objstore.ErrNotExist) {
			return nil
		}
	}
	return err
}

// maxDirs bounds the memory for the directory markers of one volume to 100 MiB.
const maxDirs = 100_000

// eachFile calls f concurrently for each entry under prefix that is not a directory marker. It returns the sorted keys
// of the directory markers, including prefix. It fails for a key with a ".." element.
func eachFile(
	ctx context.Context, entries manifest.Entries, prefix string, f func(context.Context, objstore.Info) error,
) ([]string, error) {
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
