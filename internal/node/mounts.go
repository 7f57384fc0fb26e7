package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/auth/grant"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// mountBackend implements [mount.Backend].
type mountBackend struct{ n *Node }

func (b mountBackend) Configure(m *mount.Mount, c *fuse.Config) {
	n := b.n
	c.Metadata = m.Principal.Metadata(n.metadata)
	c.Data = objects.Data(n.cache, m.Principal, m.Options.Unshared)
	c.Node = n.id
	c.Owners = n.cluster.peers.WholeOwners
	n.writes.Configure(m, c)
	c.AuthTTL = m.Principal.AuthTTL
	c.Origin = n.origins.Health().State(m.Bucket)
	c.MaxStale = time.Duration(n.cfg.MaxStale)
	c.Pinned = func(key string) bool {
		obj := m.Bucket.Object(objstore.Info{Key: key})
		class, _ := n.policy.Classify(obj, obj.ID())
		return class == evict.Pinned
	}
	c.Notices = n.notices.Changes(m.Bucket)
	c.OutageAuthTTL = time.Duration(n.cfg.OutageAuthTTL)
	c.Identity = m.Principal.Identity
	if grant.Covers(m.Principal.Bucket()) && !n.cfg.StrictAuth {
		c.Grants = n.grants
	}
	c.Buffers = n.buffers
	c.Budget = n.budget
	c.Tenant = m.Tenant
	c.Status = func() string { return n.mountStatus(m) }
	available := n.shares.PrefetchBytes(n.store.Capacity())
	c.PrefetchBytes = max(n.geometry.ChunkBytes, min(fuse.DefaultPrefetchBytes, available))
	c.Capacity = func() int64 { return n.downloadLimit(m.Tuning()) }
}

// downloadLimit returns the size of the largest object or directory tree that a mount may download speculatively. Each
// owner also checks its own free space.
func (n *Node) downloadLimit(t config.Tuning) (bytes int64) {
	if t.CachePolicy == evict.None.String() {
		return 0
	}
	for _, m := range n.cluster.Group.Members() {
		if !m.NoOwner && n.cluster.Ring.ReadsFrom(m.Zone) {
			bytes += m.CapacityBytes
		}
	}
	return min(bytes, cmp.Or(t.QuotaBytes, bytes))
}

// mayBypassCache reports whether sparse reads of an object may go straight to the origin. They may not if the object
// is pinned, or if the origin is so limited that every cache hit matters.
func (n *Node) mayBypassCache(obj chunk.Object, id chunk.ObjectID) bool {
	bucket := objstore.BucketOf(obj)
	limited := n.cfg.MaxOriginRate > 0 || bucket.Traits().RateLimitWindow > 0 || n.origins.Health().Strained(bucket)
	class, _ := n.policy.Classify(obj, id)
	return !limited && class != evict.Pinned
}

func (b mountBackend) Prepare(ctx context.Context, m *mount.Mount) error {
	return b.n.writes.Prepare(ctx, m)
}

func (b mountBackend) Check(ctx context.Context, m *mount.Mount) error {
	if m.Options.Writable && b.n.draining.Load() {
		return errors.New("this node is being drained, so it accepts no writable mount: " +
			"use another node, or restart the daemon to keep this one")
	}
	return b.n.origins.FailFast(ctx, m.Bucket, m.Session.Check)
}

func (b mountBackend) Tuning(volume string) config.Tuning { return b.n.tunings.Get(volume) }

func (b mountBackend) Claim(ctx context.Context, m *mount.Mount) (release func()) {
	policy, _ := evict.ParsePolicy(m.Tuning().CachePolicy) // validated with the options
	ds := m.Dataset()
	claim := dataset.Rule{Dataset: ds, Policy: policy, QuotaBytes: m.Tuning().QuotaBytes,
		Tenant: m.Tenant, Snapshot: m.Options.Snapshot}
	if !m.Principal.IsNode() {
		claim.Tenant = cmp.Or(m.Tenant, string(m.Principal.Identity()))
	}
	return b.n.policy.Registry.Claim(ctx, claim)
}

// Mount implements [control.Node].
func (n *Node) Mount(ctx context.Context, req mount.Request) (reply mount.Reply, err error) {
	err = n.requests.do(ctx, func(ctx context.Context) (err error) {
		reply, err = n.mounts.Mount(ctx, req)
		n.ledger.Track()
		return err
	})
	return reply, err
}

// Renew implements [control.Node].
func (n *Node) Renew(ctx context.Context, dir string, previous, next auth.Credentials) error {
	return n.requests.do(ctx, func(ctx context.Context) error { return n.mounts.Renew(ctx, dir, previous, next) })
}

// Umount implements [control.Node].
func (n *Node) Umount(ctx context.Context, dir string) error {
	return n.requests.do(ctx, func(ctx context.Context) error { return n.mounts.Unmount(ctx, dir) })
}

// Release implements [control.Node].
func (n *Node) Release(ctx context.Context, dir string) error {
	return n.requests.do(ctx, func(ctx context.Context) error { return n.mounts.Release(ctx, dir) })
}

// StoreLogs implements [control.Node].
func (n *Node) StoreLogs(ctx context.Context, dir string) error {
	return n.requests.do(ctx, func(ctx context.Context) error {
		m, err := n.mounts.Lookup(dir)
		if err != nil {
			return err
		}
		return m.AwaitLogs(ctx)
	})
}

// Usage implements [control.Node].
func (n *Node) Usage(ctx context.Context, dir string) (u *controlpb.UsageReply, err error) {
	err = n.requests.do(ctx, func(ctx context.Context) error {
		m, err := n.mounts.Lookup(dir)
		if err != nil {
			return err
		}
		local, _, err := n.usage.Usage(ctx) // CSI cannot report a figure as unknown
		u = new(controlpb.UsageReply)
		u.Objects, u.Bytes = m.Session.Listed()
		u.LocalBytes, _ = local.Under(m.Dataset())
		return err
	})
	return u, err
}

// Mounts returns the number of mounts that are attached to a directory.
func (n *Node) Mounts() int { return len(n.mounts.All()) }

// Uploading reports whether a close is waiting for its upload, or a background upload is running without errors.
func (n *Node) Uploading() bool {
	if slices.ContainsFunc(n.mounts.Running(), func(m *mount.Mount) bool { return m.Session.Waiting().Files > 0 }) {
		return true
	}
	return slices.ContainsFunc(n.backlogs(), func(b *report.Backlog) bool { return b.Error == "" })
}

func (n *Node) backlogs() []*report.Backlog {
	return append(n.writeback.Backlogs(), n.archives.Backlogs()...)
}

// unsavedInterval is the time between two calls of checkUnsaved. A status request must not wait for the disk.
const unsavedInterval = 10 * time.Second

// checkUnsaved looks for saved files that never reached the origin and exist only on this node's disk. It deletes the
// files that exceed the staging area's limit, and updates n.unsaved. If any files remain or a disk is unreadable, it
// returns an error with the path.
func (n *Node) checkUnsaved() error {
	kept, deleted := n.staging.TrimUnsaved()
	for _, file := range deleted {
		n.log.Error("deleted an unsaved file, because there are too many", "file", file.Path)
	}
	b := &report.Backlog{Dir: n.staging.Dir}
	var problems []string
	var err error
	if len(kept) > 0 {
		b.Dir = filepath.Dir(kept[0].Path)
		b.Changes = int64(len(kept))
		b.AgeSeconds = time.Since(kept[len(kept)-1].ModTime()).Seconds()
		problems = append(problems,
			"not saved before the mount ended (copy and remove these files); the newest is "+kept[0].Name())
		err = fmt.Errorf("this node has the only copy of files that could not be uploaded "+
			"(%d in all, the newest is %q): move them to another machine or delete them", len(kept), kept[0].Path)
	}
	for _, file := range kept {
		b.Bytes += file.Size()
	}
	b.LocalBytes = b.Bytes
	if unreadable := n.checkStagingDisks(); unreadable != nil {
		problems = append(problems, "any unsaved files on a failed disk are lost: "+unreadable.Error())
		err = errors.Join(err, errUnchecked(unreadable))
	}
	if err == nil {
		n.unsaved.Store(nil)
		return nil
	}
	b.Error = strings.ToValidUTF8(strings.Join(problems, "; "), "?")
	if previous := n.unsaved.Swap(b); previous.GetError() != b.Error {
		n.log.Error("this node's disk may have unsaved files", "error", err)
	}
	return err
}

// checkStagingDisks returns an error if a disk that can have unsaved files is unreadable.
func (n *Node) checkStagingDisks() error {
	if faulty := n.disks.Faulty(); len(faulty) > 0 && n.cfg.StagingDir == "" {
		return fmt.Errorf("%s could not be opened", faulty[0])
	}
	if dir := n.disks.Replacement(); dir != "" && n.cfg.StagingDir == "" {
		return fmt.Errorf("%s is on a new disk, or its disk is not mounted (a restart clears this message)", dir)
	}
	return n.staging.CheckReadable()
}

// backlogsAndWaits returns the upload backlogs. It adds an entry for the unsaved files on disk, and an entry for each
// mount where a close call is waiting for its upload.
func (n *Node) backlogsAndWaits() []*report.Backlog {
	list := n.backlogs()
	if b := n.unsaved.Load(); b != nil {
		list = append(list, b)
	}
	for _, m := range n.mounts.Running() {
		if w := m.Session.Waiting(); w.Files > 0 {
			list = append(list, &report.Backlog{
				Uri: strings.TrimSuffix(m.URI, "/"), Dir: m.Dir, Changes: int64(w.Files), Bytes: w.Bytes,
				LocalBytes: w.Bytes, AgeSeconds: time.Since(w.Since).Seconds(), Error: w.String(),
			})
		}
	}
	return list
}

// Waits implements [control.Node].
func (n *Node) Waits(context.Context) (*controlpb.WaitsReply, error) {
	waits := &controlpb.WaitsReply{ByDir: make(map[string]string), FailedSaves: n.mounts.FailedSaves()}
	for _, m := range n.mounts.Running() {
		if w := m.Session.Waiting(); w.Files > 0 {
			waits.ByDir[m.Dir] = strings.ToValidUTF8(w.String(), "?")
		}
	}
	return waits, nil
}

// Detach lazily unmounts the mounts that the keeper does not hold, before a forced exit; see [mount.Manager.Detach].
func (n *Node) Detach() { n.mounts.Detach() }
