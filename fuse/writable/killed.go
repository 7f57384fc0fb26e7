package writable

import (
	"context"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/checkpoint"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable/pattern"
)

// These constants limit how long a killed process waits for an origin that neither responds nor fails. The rate is one
// rank's share of a 1 Gbit/s link among 100 ranks. maxKilledWait is enough for 70 GB on one stream to S3.
const (
	minKilledWait           = 2 * time.Second
	maxKilledWait           = 15 * time.Minute
	minKilledBytesPerSecond = 1 << 20
)

// mayBeLog reports whether the name of a file allows it to be stored while it is incomplete.
func (c *core) mayBeLog(key string) bool {
	return !pattern.Checkpoints.Match(key) && !c.cfg.AtomicFiles.Without("*").Match(key)
}

// survivesKill reports whether the changes to a file are stored if its writers are killed.
func (c *core) survivesKill(s state) bool {
	isUsable := s.isComplete || !c.cfg.AtomicFiles.Match(s.key)
	return s.Log || (isUsable && !s.isPart())
}

func (s state) isPart() bool { return strings.HasSuffix(s.key, tree.PartSuffix) }

// needsNoClose reports whether the mount stores the changes even if no writer closes the file.
func (s state) needsNoClose() bool { return (s.Log || s.content == contentKilled) && s.unsaved() }

// HoldsKilled reports whether a killed process should keep waiting for its FLUSH request on node id. The request
// started at the time since. The wait continues, up to a time limit, while the file is being stored and the origin
// seems healthy. HoldsKilled does not block.
func (c *core) HoldsKilled(id uint64, since time.Time) bool {
	s := c.nodes.state(c.nodes.get(id))
	allowed := minKilledWait + time.Duration((s.Size+s.StoredSize)/minKilledBytesPerSecond)*time.Second
	if !s.unsaved() || !c.survivesKill(s) || time.Since(since) > min(allowed, maxKilledWait) {
		return false
	}
	return c.cfg.Retrying(s.key, since) == nil && (s.copyKey == "" || c.cfg.Retrying(s.copyKey, since) == nil)
}

func isAuthor(w *writer) bool { return w.Stake == author }

// markKilled records the effect of a kill on the file. The content is torn if a killed writer has written data or
// truncated stored bytes. It becomes contentKilled, so that it is stored, if all authors are dead and the file survives
// kills. If a close was already failing, that holds only for a log.
func (f file) markKilled(killed []*writer) {
	s := f.current()
	tears := func(w *writer) bool { return isAuthor(w) || (w.Stake == truncator && s.StoredSize > 0) }
	if !s.unsaved() || !slices.ContainsFunc(killed, tears) {
		return
	}
	f.update(tear)
	survivor := f.findWriter(func(w *writer) bool { return isAuthor(w) && !slices.Contains(killed, w) })
	if survivor != nil || !slices.ContainsFunc(killed, isAuthor) {
		return
	}
	if f.staged != nil && s.gapless == s.Size && !f.fs.survivesKill(s) {
		s.isComplete = checkpoint.IsComplete(io.NewSectionReader(f.staged, 0, s.Size))
		f.update(func(current *state) { current.isComplete = s.isComplete })
	}
	_, f.storeErr = f.fs.closeStatus(f.node) // the timer can notice a kill before the close does
	if s.Log || (f.fs.survivesKill(s) && f.storeErr == nil) {
		f.update(func(s *state) {
			if s.isTorn() { // the timer may have stored a log meanwhile
				s.content = contentKilled
			}
		})
	}
}

// prepareEmpty is called before a close stores an empty file. The closing process may have opened the file for a child,
// as in "program >model.pt", and the child may be killed before it writes. If the child is known to be dead and the
// file is a checkpoint, prepareEmpty returns errKilled. Otherwise it keeps a copy of the previous version, if the
// origin allows that.
func (f file) prepareEmpty(ctx context.Context) error {
	if err := f.settle(ctx); err != nil {
		return err
	}
	s := f.current()
	childWasKilled := s.childKilledAt == s.Changes
	if childWasKilled && !f.fs.mayBeLog(s.key) {
		return errKilled
	}
	if childWasKilled && s.StoredSize > 0 {
		f.update(tear)
	} else if err := f.fs.objects.keepPrevious(ctx, f.node); isTemporary(ctx, err) {
		return err
	}
	return nil
}

// removeKilled handles the death of writers. If their changes are to be stored and that does not succeed before ctx
// is done, the timer takes over. It fails only if the file system is stopping, and requires core.paths.
func (f file) removeKilled(ctx context.Context, killed []*writer) error {
	if len(killed) == 0 {
		return nil
	}
	f.markKilled(killed)
	var err error
	if f.current().needsNoClose() && (slices.ContainsFunc(killed, isAuthor) || len(killed) == len(f.writers)) {
		f.acknowledge()
		err = f.commit(ctx)
	}
	if err != nil && f.fs.stopped() {
		return err
	}
	if err != nil && ctx.Err() != nil {
		err = errOutlastedWriter
	}
	if err != nil && f.current().unsaved() {
		f.deferStore(err)
	}
	f.dropWriters(killed)
	return f.conclude(nil)
}

// removeVanished handles the death of writers whose processes have already exited. A restarted job may be writing the
// same file by now, so their changes are stored as a late upload, which the new writer may overwrite.
func (f file) removeVanished(killed []*writer) error {
	f.markKilled(killed)
	if s := f.current(); s.content == contentKilled && s.unsaved() {
		f.deferStore(nil)
	}
	return f.removeKilled(f.fs.ctx, killed)
}

// dropWriters removes killed writers. Their data stays in the staging file, as on a local disk, but
// only the close of another author stores it.
func (f file) dropWriters(killed []*writer) {
	for _, w := range killed {
		for _, other := range f.writers {
			relied := other.Stake == truncator || (other.Stake == noStake && other.Handle == w.Handle)
			if w.Stake == author && relied {
				f.setStake(other, bystander)
			}
		}
		f.removeWriter(w)
	}
}
