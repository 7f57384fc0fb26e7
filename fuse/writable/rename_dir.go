package writable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// parallelNodes bounds the concurrent cache updates and lookups that follow a directory rename.
	parallelNodes = 32
	// maxCacheWait bounds the pause of a job for work that only speeds up a restore. A restarted job
	// takes longer than this to reach its first read.
	maxCacheWait = 5 * time.Second
)

var errRenameFailed = errors.New("the rename failed after a restart")

// A renameIntent records the latest rename of a directory in its node, so that the next daemon can
// complete it and answer the resent request.
type renameIntent struct {
	Request              uint64
	OldParent, NewParent uint64 // node IDs; 0 when the rename has ended
}

// endRename marks the rename as ended, successfully or not.
func endRename(s *state) {
	s.Rename = renameIntent{Request: s.Rename.Request}
	s.renameTo = ""
}

// renameDir moves a directory. Open files below it follow, and are stored when they are closed. It
// requires the locks of both trees. The move ignores ctx, so that a kill does not leave half of it.
func (r renamer) renameDir(ctx context.Context, in *gofuse.RenameIn, dir *node, newName, to string) error {
	from := r.nodes.state(dir).key
	e, err := r.exclude(ctx, from, to)
	if err != nil {
		return err
	}
	defer e.end()
	if err := r.prepareMove(ctx, e, from, to); err != nil {
		return err
	}
	below := r.nodes.under(from + "/")
	defer r.lockAll(below...)()
	if err := r.followUploads(ctx, below); err != nil {
		return err
	}
	for _, n := range below {
		r.endClaim(n, 0)
		// The program has closed this file, so the new name would publish a checkpoint without it.
		hasLeft := func(w *writer) bool { return w.Role == departed && w.Stake == author }
		if slices.ContainsFunc(n.writers, hasLeft) || r.nodes.state(n).awaitsTimer() {
			if err := (file{n, r.core}).commit(r.ctx); err != nil {
				return err
			}
		}
	}
	r.nodes.update(dir, func(s *state) {
		s.Rename = renameIntent{Request: kernel.RequestID(&in.InHeader), OldParent: in.NodeId, NewParent: in.Newdir}
		s.renameTo = newName
	})
	moves, err := r.moveObjects(dir, to, e)
	if err := r.finishRename(dir, to, moves, err); err != nil {
		return err
	}
	return r.checkNothingStayed(from)
}

// checkNothingStayed fails if another mount has stored a file in the directory from after the rename's last listing.
// The removal has been announced, so the writer of any later file finds that out itself; see core.checkNotStranded.
func (r renamer) checkNothingStayed(from string) error {
	if !r.cfg.Bucket.IsObjectStore() || r.cfg.writeBehind() != Immediate {
		return nil
	}
	page, _, err := r.cfg.Metadata.List(r.ctx, r.origin.query(), objstore.ListRequest{Prefix: from + "/"})
	hasMarker := slices.ContainsFunc(page.Objects, func(o objstore.Info) bool { return o.Key == from+"/" })
	i := slices.IndexFunc(page.Objects, func(o objstore.Info) bool { return !tree.IsInternal(o.Key[len(from):]) })
	if err != nil || hasMarker || i < 0 { // with a marker, the directory is a new one
		return err
	}
	return fmt.Errorf("%q was saved during the rename, and has kept its name: %w",
		page.Objects[i].Key, objstore.ErrInvalid)
}

// prepareMove checks, under the exclusion e, that the source still exists and that the target is empty.
func (r renamer) prepareMove(ctx context.Context, e exclusion, from, to string) error {
	if err := r.checkDir(ctx, from); err != nil {
		return err
	}
	found, err := r.checkEmpty(ctx, to+"/")
	if err == nil && slices.Contains(found.arriving, to+"/") { // its mount is gone, or it would have the lease
		err = r.origin.modify(func(w objstore.Namespace) error { return w.ClearArrival(ctx, to+"/", e.guard) })
		if err == nil {
			found, err = r.checkEmpty(ctx, to+"/")
		}
	}
	switch {
	case err != nil:
		return err
	case len(found.arriving) > 0:
		return syscall.ENOTEMPTY
	}
	if err := cmp.Or(r.moveKeptOut(from), r.moveKeptOut(to)); err != nil {
		return err
	}
	return r.sweep(ctx, to+"/", found)
}

// moveObjects moves the objects of dir, once the renames into it have ended.
func (r renamer) moveObjects(dir *node, to string, e exclusion) (moves []objstore.Moved, err error) {
	s := r.nodes.state(dir)
	move := func(w objstore.Namespace) (err error) {
		moves, err = w.MoveDir(r.ctx, s.key+"/", to+"/", e.guard)
		if err != nil && !isTemporary(r.ctx, err) {
			_ = w.ClearArrival(r.ctx, to+"/", e.guard) // otherwise the next user of the name does
		}
		return err
	}
	for cleared := ""; ; {
		err = r.objects.removeFrom(r.ctx, s.Rename.OldParent, move)
		inner, isArriving := errors.AsType[*objstore.ArrivingError](err)
		if !isArriving || inner.Dir == cleared {
			return moves, err
		}
		cleared = inner.Dir
		if cleared == s.key+"/" { // a backup has brought the marker, and e has the lease already
			err = r.origin.modify(func(w objstore.Namespace) error { return w.ClearArrival(r.ctx, cleared, e.guard) })
		} else {
			err = r.clearArrival(r.ctx, strings.TrimSuffix(cleared, "/"))
		}
		if err != nil {
			return nil, err
		}
	}
}

// finishRename updates the nodes, the other mounts and the cache with the result of moving the
// objects, and returns moveErr. It requires the content locks of the nodes below dir.
func (r renamer) finishRename(dir *node, to string, moves []objstore.Moved, moveErr error) error {
	if moveErr != nil && r.ctx.Err() != nil {
		return moveErr // the next daemon resumes
	}
	r.announceRemovedDir(r.nodes.state(dir).key, to)
	if moveErr != nil {
		r.nodes.update(dir, endRename)
		return moveErr
	}
	byKey := make(map[string]objstore.Moved, len(moves))
	for _, m := range moves {
		byKey[m.From.Key] = m
	}
	from := r.nodes.state(dir).key
	for _, n := range r.nodes.under(from + "/") {
		n.closeReader()
		r.nodes.update(n, func(s *state) {
			m, ok := byKey[s.key]
			if ok && r.cfg.hasVersion(*s, m.From.ETag) {
				s.version = versionOf(m.To.ETag)
			}
			s.key = to + strings.TrimPrefix(s.key, from)
		})
	}
	r.followJoined(from, func(s *state) { s.key = to + strings.TrimPrefix(s.key, from) })
	r.nodes.update(dir, func(s *state) { // last, so that a crash leaves the intent
		s.key = to
		endRename(s)
	})
	r.updateCache(moves)
	return nil
}

// updateCache moves the cached content of a directory. After maxCacheWait it continues in the background, unless the
// update for an earlier rename is still running there.
func (r renamer) updateCache(moves []objstore.Moved) {
	update := func() {
		var updates errgroup.Group
		updates.SetLimit(parallelNodes)
		for _, m := range moves {
			updates.Go(func() error {
				r.cfg.Backend.Moved(r.ctx, m)
				return nil
			})
		}
		_ = updates.Wait() // the functions return nil
	}
	if !r.caching.TryAcquire(1) {
		update()
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer r.caching.Release(1)
		update()
	}()
	_ = backoff.SleepOrWake(r.ctx, maxCacheWait, done) // the rename has succeeded
}

// awaitCache waits for the background work of updateCache.
func (r renamer) awaitCache() {
	_ = r.caching.Acquire(context.Background(), 1) // only the context can fail it
	r.caching.Release(1)
}

// lockUnfinishedRenames locks the trees of the renames that the previous daemon began. It returns a
// function for each that completes and unlocks it. It must be called before any request.
func (r renamer) lockUnfinishedRenames() (resume []func()) {
	for _, dir := range r.nodes.under("") {
		s := r.nodes.state(dir)
		if s.Rename.NewParent == 0 {
			continue
		}
		to := r.keyOf(s.Rename.NewParent, s.renameTo)
		if to == "" {
			r.nodes.update(dir, endRename)
			continue
		}
		unlockTrees := r.paths.lockTrees(func() []string { return []string{s.key, to} })
		unlockFiles := r.lockAll(r.nodes.under(s.key + "/")...)
		r.storing.Add(1)
		resume = append(resume, func() {
			defer r.storing.Add(-1)
			defer r.followNames()
			defer unlockTrees()
			defer unlockFiles()
			moves, err := r.moveRemaining(dir, to)
			if err := r.finishRename(dir, to, moves, err); err != nil {
				r.cfg.Logger.Warn("cannot complete an interrupted rename", "from", s.key, "to", to, "error", err)
			}
		})
	}
	return resume
}

// moveRemaining is like moveObjects for a rename that may have been partly or entirely made.
func (r renamer) moveRemaining(dir *node, to string) (moves []objstore.Moved, err error) {
	from := r.nodes.state(dir).key
	e, err := r.exclude(r.ctx, from, to)
	if err != nil {
		return nil, err
	}
	defer e.end()
	source, err := r.origin.stat(r.ctx, from)
	if err == nil && source.Kind == tree.Dir {
		moves, err = r.moveObjects(dir, to, e)
	}
	if err != nil {
		return nil, err
	}
	return append(moves, r.findEarlierMoves(r.ctx, from, to, moves)...), nil
}

// findEarlierMoves returns the new versions of the files with nodes that the previous daemon moved.
// A file that it cannot find keeps its version, which at worst makes its descriptors stale.
func (r renamer) findEarlierMoves(
	ctx context.Context, from, to string, known []objstore.Moved,
) (moves []objstore.Moved) {
	isKnown := make(map[string]bool, len(known))
	for _, m := range known {
		isKnown[m.From.Key] = true
	}
	nodes := r.nodes.under(from + "/")
	results := make([]objstore.Moved, len(nodes))
	var lookups errgroup.Group
	lookups.SetLimit(parallelNodes)
	for i, n := range nodes {
		s := r.nodes.state(n)
		if s.isDir() || !s.version.exists() || isKnown[s.key] {
			continue
		}
		lookups.Go(func() error {
			info, _, err := r.cfg.Metadata.Head(ctx, r.origin.query(), to+strings.TrimPrefix(s.key, from))
			if err == nil && info.Size == s.StoredSize {
				results[i] = objstore.Moved{From: s.info(), To: info}
			}
			return nil
		})
	}
	_ = lookups.Wait() // the functions return nil
	for _, m := range results {
		if m.To.Key != "" {
			moves = append(moves, m)
		}
	}
	return moves
}
