package writable

import (
	"context"
	"errors"
	"strings"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// parallelNodes bounds the concurrent cache updates and lookups that follow a directory rename.
const parallelNodes = 32

var errRenameFailed = errors.New("the rename failed after a restart")

// A renameIntent records the latest rename of a directory in its node, so that the next daemon can
// complete it and answer the resent request. While it is unfinished, state.version is the new name.
type renameIntent struct {
	Request              uint64
	OldParent, NewParent uint64 // node IDs; 0 when the rename has ended
}

// endRename marks the rename as ended, successfully or not.
func endRename(s *state) {
	s.Rename = renameIntent{Request: s.Rename.Request}
	s.version = ""
}

// renameDir moves a directory. Open files below it follow, and are stored when they are closed. It
// requires the locks of both trees.
func (f *FS) renameDir(in *gofuse.RenameIn, dir *node, newName, to string) error {
	if err := f.checkEmpty(to + "/"); err != nil {
		return err
	}
	defer f.lockAll(f.nodes.under(f.nodes.state(dir).key + "/")...)()
	if err := f.checkComplete(in.Pid, f.nodes.state(dir).key+"/"); err != nil {
		return err
	}
	f.nodes.update(dir, func(s *state) {
		s.Rename = renameIntent{Request: kernel.RequestID(&in.InHeader), OldParent: in.NodeId, NewParent: in.Newdir}
		s.version = newName
	})
	moves, err := f.moveObjects(dir, to)
	return f.finishRename(dir, to, moves, err)
}

func (f *FS) moveObjects(dir *node, to string) (moves []objstore.Moved, err error) {
	s := f.nodes.state(dir)
	err = f.removeFrom(s.Rename.OldParent, func(w objstore.Namespace) (err error) {
		moves, err = w.MoveDir(f.ctx, s.key+"/", to+"/")
		return err
	})
	return moves, err
}

// finishRename updates the nodes, the other mounts and the cache with the result of moving the
// objects, and returns moveErr. It requires the content locks of the nodes below dir.
func (f *FS) finishRename(dir *node, to string, moves []objstore.Moved, moveErr error) error {
	if moveErr != nil && f.ctx.Err() != nil {
		return moveErr // the next daemon resumes
	}
	f.cfg.Cluster.Advance(f.ctx)
	if moveErr != nil {
		f.nodes.update(dir, endRename)
		return moveErr
	}
	byKey := make(map[string]objstore.Moved, len(moves))
	for _, m := range moves {
		byKey[m.From.Key] = m
	}
	from := f.nodes.state(dir).key
	for _, n := range f.nodes.under(from + "/") {
		n.closeReader()
		f.nodes.update(n, func(s *state) {
			m, ok := byKey[s.key]
			if ok && f.cfg.sameVersion(m.From.ETag, s.version) {
				s.version = m.To.ETag
			}
			s.key = to + strings.TrimPrefix(s.key, from)
		})
	}
	f.nodes.update(dir, func(s *state) { // last, so that a crash leaves the intent
		s.key = to
		endRename(s)
	})
	var updates errgroup.Group
	updates.SetLimit(parallelNodes)
	for _, m := range moves {
		updates.Go(func() error {
			f.cfg.Backend.Moved(f.ctx, m)
			return nil
		})
	}
	return updates.Wait()
}

// lockUnfinishedRenames locks the trees of the renames that the previous daemon began. It returns a
// function for each that completes and unlocks it. It must be called before any request.
func (f *FS) lockUnfinishedRenames() (resume []func()) {
	for _, dir := range f.nodes.under("") {
		s := f.nodes.state(dir)
		if s.Rename.NewParent == 0 {
			continue
		}
		to := f.keyOf(s.Rename.NewParent, s.version)
		if to == "" {
			f.nodes.update(dir, endRename)
			continue
		}
		unlockTrees := f.paths.lockTrees(func() []string { return []string{s.key, to} })
		unlockFiles := f.lockAll(f.nodes.under(s.key + "/")...)
		f.storing.Add(1)
		resume = append(resume, func() {
			defer f.storing.Add(-1)
			defer unlockTrees()
			defer unlockFiles()
			moves, err := f.moveRemaining(dir, to)
			if err := f.finishRename(dir, to, moves, err); err != nil {
				f.cfg.Logger.Warn("cannot complete an interrupted rename", "from", s.key, "to", to, "error", err)
			}
		})
	}
	return resume
}

// moveRemaining is like moveObjects for a rename that may have been partly or entirely made.
func (f *FS) moveRemaining(dir *node, to string) (moves []objstore.Moved, err error) {
	from := f.nodes.state(dir).key
	source, err := f.origin.stat(f.ctx, from)
	if err == nil && source.Kind == tree.Dir {
		moves, err = f.moveObjects(dir, to)
	}
	if err != nil {
		return nil, err
	}
	return append(moves, f.findEarlierMoves(f.ctx, from, to, moves)...), nil
}

// findEarlierMoves returns the new versions of the files with nodes that the previous daemon moved.
// A file that it cannot find keeps its version, which at worst makes its descriptors stale.
func (f *FS) findEarlierMoves(ctx context.Context, from, to string, known []objstore.Moved) (moves []objstore.Moved) {
	isKnown := make(map[string]bool, len(known))
	for _, m := range known {
		isKnown[m.From.Key] = true
	}
	nodes := f.nodes.under(from + "/")
	results := make([]objstore.Moved, len(nodes))
	var lookups errgroup.Group
	lookups.SetLimit(parallelNodes)
	for i, n := range nodes {
		s := f.nodes.state(n)
		if s.isDir() || s.version == "" || isKnown[s.key] {
			continue
		}
		lookups.Go(func() error {
			info, _, err := f.cfg.Metadata.Head(ctx, f.origin.query(), to+strings.TrimPrefix(s.key, from))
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
