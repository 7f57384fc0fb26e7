package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/snapshot"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/objstore/s3"
)

// A Manifest specifies a volume to snapshot, and the bucket and key at which to store the snapshot's manifest. The
// manifest is written with the volume's credentials.
type Manifest struct {
	Volume      Access
	Bucket, Key string
	// AllowUnversioned lets the snapshot include objects without version IDs. The snapshot loses such an object if it
	// is later overwritten or deleted.
	AllowUnversioned bool
}

func (m Manifest) uri() config.URI { return config.URI{Bucket: m.Bucket, Prefix: m.Key} }

// snapshot finishes the first listing of every volume before it starts any second listing. All
// recorded versions were therefore current at the instant between the two passes.
func (s *VolumeService) snapshot(ctx context.Context, members []Manifest) (refs []string, err error) {
	temp, err := s.Disks.TempDir()
	if err != nil {
		return nil, err
	}
	defer s.Disks.RemoveTempDir(temp) //nolint:errcheck // the directory is empty
	dirs := make([]directory, len(members))
	previous := make([]string, len(members))
	for i, m := range members {
		dirs[i], err = s.open(ctx, m.Volume)
		if err != nil {
			return nil, err
		}
		defer dirs[i].Principal.Close()
		if err := s.awaitUploads(ctx, dirs[i]); err != nil {
			return nil, err
		}
		// Replace the manifest of an interrupted attempt, which would not match those of the other
		// members. Reading its version first keeps a delayed attempt from replacing a later one.
		previous[i], err = dirs[i].snapshots.Version(ctx, m.uri())
		if err != nil {
			return nil, err
		}
	}
	drafts := make([]*snapshot.Draft, len(members))
	for i, d := range dirs {
		source, _ := config.ParseURI(members[i].Volume.URI) // validated by open
		group := s.Budget.Open(members[i].Volume.Tenant.Name)
		defer group.Close()
		scratch := manifest.Scratch{Files: group.Files(), Dir: temp}
		drafts[i], err = d.snapshots.Record(ctx, []config.URI{source}, snapshot.RecordOptions{
			Scratch: scratch, AllowEmpty: d.writer != nil, RequireVersions: !members[i].AllowUnversioned})
		if errors.Is(err, snapshot.ErrUnversioned) {
			return nil, fmt.Errorf(`%w: %w, so the snapshot would lose every object that is overwritten or deleted: `+
				`to accept that, set the snapshot class parameter allowUnversioned: "true"`, objstore.ErrInvalid, err)
		} else if err != nil {
			return nil, err
		}
		defer drafts[i].Close()
	}
	for _, draft := range drafts {
		if err := draft.Verify(ctx); errors.Is(err, snapshot.ErrUnstable) {
			return nil, fmt.Errorf("%w: %w", objstore.ErrChanged, err)
		} else if err != nil {
			return nil, err
		}
	}
	for i, m := range members {
		if err := drafts[i].Store(ctx, m.uri(), previous[i]); err != nil {
			return nil, err
		}
		refs = append(refs, config.SnapshotRef{URI: m.uri(), ID: drafts[i].ID}.String())
	}
	return refs, nil
}

// awaitUploads waits for the changes that mounts with peer durability have acknowledged.
func (s *VolumeService) awaitUploads(ctx context.Context, d directory) error {
	if d.Principal.Bucket().Traits().Commits {
		return nil
	}
	w, err := s.Origins.Writer(d.Principal.Bucket(), d.Principal.Identity())
	if err != nil {
		return err
	}
	return journal.Wait(ctx, w, d.Prefix)
}

func (s *VolumeService) deleteSnapshot(ctx context.Context, m Manifest) error {
	d, err := s.open(ctx, m.Volume)
	if err != nil {
		return err
	}
	defer d.Principal.Close()
	err = d.snapshots.Delete(ctx, config.SnapshotRef{URI: m.uri()}, true)
	if errors.Is(err, objstore.ErrNotExist) || errors.Is(err, objstore.ErrNoBucket) {
		return nil
	}
	return err
}

func (d directory) openSnapshot(ctx context.Context) (*manifest.Reader, error) {
	ref, err := config.ParseSnapshot(d.Options.Snapshot)
	if err != nil {
		return nil, err
	}
	return d.snapshots.Open(ctx, ref)
}

func (s *VolumeService) restore(ctx context.Context, source, destination Access) error {
	from, err := s.open(ctx, source)
	if err != nil {
		return err
	}
	defer from.Principal.Close()
	r, err := from.openSnapshot(ctx)
	if err != nil {
		return err
	}
	return s.modify(ctx, destination, func(to directory) error {
		w, ok := to.writer.(*s3.Writer)
		if !ok || !from.Principal.Bucket().IsS3() {
			return fmt.Errorf("%w: a snapshot of %s can be restored only as ReadOnlyMany",
				objstore.ErrInvalid, source.URI)
		}
		found, err := objstore.Probe(ctx, w, objstore.ProbeOptions{Dir: to.Prefix})
		if err != nil {
			return err
		}
		w = w.Using(found).(*s3.Writer)
		rename := func(key string) string { return to.Prefix + strings.TrimPrefix(key, from.Prefix) }
		dirs, err := eachFile(ctx, r.All(ctx), from.Prefix, func(ctx context.Context, info objstore.Info) error {
			if _, err := to.store.Head(ctx, rename(info.Key)); !errors.Is(err, objstore.ErrNotExist) {
				return err
			}
			err := w.CopyFrom(ctx, from.Principal.Bucket().Name, info, rename(info.Key))
			if errors.Is(err, objstore.ErrChanged) || errors.Is(err, objstore.ErrNotExist) {
				return fmt.Errorf("%w: the recorded version of %q is gone: snapshots of changing data "+
					"need a versioned bucket", objstore.ErrNotExist, info.Key)
			}
			return err
		})
		for _, dir := range dirs {
			if err == nil {
				err = w.MakeDir(ctx, rename(dir))
			}
		}
		return err
	})
}
