package writable

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/fuse/process"
)

var (
	errKilled          = errors.New("the writing process was killed")
	errOutlastedWriter = errors.New("the origin did not accept the file before its killed writer had ended")
	errUnknownFate     = errors.New("cannot inspect the closing process")
)

// A role is the way in which a process got a write handle.
type role uint8

const (
	opener   role = iota
	heir          // inherited a descriptor and wrote to it, or may have closed the handle
	departed      // has closed the file, which is being stored in the background
)

// A stake says how much a writer has contributed to the changes that are not stored yet. When an heir closes the file,
// the opener of its handle gets the greater of their two stakes.
type stake uint8

const (
	noStake   stake = iota
	bystander       // relied on an author that was killed, or wrote data that another writer has erased
	truncator       // only created the file or set its size
	author          // wrote data
)

// A writerState is the saved part of a writer. Its layout is part of handover.LayoutVersion.
type writerState struct {
	Node, Handle uint64
	Process      uint32
	// Surplus counts the handles of this file that the process has inherited but not written to. It is an upper bound.
	Surplus int32
	Role    role
	Stake   stake
	// SyncFailed is set if an fsync has told the process that its changes are not stored.
	SyncFailed bool
	// TruncatedAt is the time, in Unix nanoseconds, at which the writer opened the file to replace it. It is 0 after
	// any other kind of open.
	TruncatedAt int64
}

// A writer is a process that uses a write handle, from its open or first write to its last close.
// See "When a file is stored" in docs/design/writes.md.
type writer struct {
	writerState
	slot   int64
	thread uint32 // the latest caller, which saves looking up its process

	hasStream bool // an heir has written through a standard stream
}

// writersWhere returns the writers that satisfy a condition.
func (f file) writersWhere(match func(*writer) bool) []*writer {
	return slices.DeleteFunc(slices.Clone(f.writers), func(w *writer) bool { return !match(w) })
}

// findWriter returns the first writer that satisfies a condition, or nil.
func (f file) findWriter(match func(*writer) bool) *writer {
	i := slices.IndexFunc(f.writers, match)
	if i < 0 {
		return nil
	}
	return f.writers[i]
}

// join returns the writer for a thread's use of a handle, and adds it if necessary.
func (f file) join(handle uint64, thread uint32, r role) (*writer, error) {
	w := f.findWriter(func(w *writer) bool { return w.Handle == handle && w.thread == thread })
	if w != nil && thread != 0 {
		return w, nil
	}
	id, err := process.ID(thread)
	w = f.findWriter(func(w *writer) bool { return err == nil && w.Handle == handle && w.Process == id })
	if w == nil {
		if err := errors.Join(err, process.CheckAccess(thread)); err != nil {
			f.fs.cfg.Logger.Error("refusing a writer that the node cannot inspect: "+
				"run the node in the host's PID namespace with CAP_SYS_PTRACE", "error", err)
			return nil, syscall.EOPNOTSUPP
		}
		w, err = f.addWriter(writerState{Node: f.current().ID, Handle: handle, Process: id, Role: r}, thread)
		if err != nil {
			return nil, err
		}
	}
	w.thread = thread
	return w, nil
}

// surplusOf returns the Surplus of a writer that is about to be added.
func (f file) surplusOf(w writerState, thread uint32) (int32, error) {
	own := f.writersWhere(func(other *writer) bool { return other.Process == w.Process })
	switch {
	case f.current().isNew():
		return 0, nil
	case len(own) > 0 && w.Role == heir:
		return max(0, own[len(own)-1].Surplus-1), nil
	case len(own) > 0:
		return own[len(own)-1].Surplus, nil
	}
	held, err := f.descriptors(thread)
	if w.Role == heir { // it holds this handle already, and its write must not fail
		return int32(max(0, min(len(held), f.writeHandles())-1)), nil
	}
	return int32(len(held)), err
}

func (f file) addWriter(saved writerState, thread uint32) (_ *writer, err error) {
	saved.Surplus, err = f.surplusOf(saved, thread)
	if err != nil {
		return nil, err
	}
	w := &writer{writerState: saved}
	if saved.Role == heir {
		held, _ := f.descriptors(thread) // if they are unknown, its close stores the file
		w.hasStream = slices.ContainsFunc(held, isStandardStream)
	}
	if err := f.fs.nodes.insertWriter(f.node, w); err != nil {
		return nil, err
	}
	if len(f.writers) == 1 {
		f.update(func(s *state) {
			s.Writing = true
			s.Log = s.Log && s.awaitsTimer()
			s.Writer = saved.Process
		})
	}
	return w, nil
}

func (f file) removeWriter(w *writer) {
	if slices.Contains(f.writers, w) {
		f.fs.nodes.deleteWriter(f.node, w)
	}
}

func (f file) setStake(w *writer, s stake) {
	if w.Stake != s {
		w.Stake = s
		w.SyncFailed = w.SyncFailed && s != noStake
		f.fs.nodes.updateWriter(w)
	}
}

// flush handles the close of one descriptor by a thread of the process id. It returns a closing for each writer whose
// last close this may be. If the error is errUnknownFate, nothing has changed. It requires core.paths.
func (f file) flush(ctx context.Context, handle uint64, id, thread uint32) (closings []closing, err error) {
	if f.current().isLost() {
		return nil, errDiscarded
	}
	own := f.writersWhere(func(w *writer) bool { return w.Process == id })
	// The fate is read last, so that a kill during the other inspections is not mistaken for a close.
	held, _ := f.descriptors(thread) // if they are unknown, the close counts as the last
	for _, w := range own {
		if len(held) == 0 || (w.Handle == handle && !f.holdsAllHandles(thread, own, held)) {
			closings = append(closings, closing{fs: f.fs, node: f.node, writer: w, staysOpen: len(held) > 0})
		}
	}
	switch f.fs.inspections.Fate(thread) {
	case process.Unknown:
		return nil, errUnknownFate
	case process.Killed, process.Vanished:
		return nil, f.removeKilled(ctx, own)
	case process.Running, process.Exiting:
	}
	if onlyStandardStreams(held) {
		f.update(func(s *state) { s.Redirected = true })
	}
	return closings, nil
}

// holdsAllHandles reports whether a process certainly still holds all its handles, and so has closed only a duplicate
// descriptor. own lists its writers and held its remaining descriptors. /proc does not show the handle of a descriptor,
// so the handles can only be counted.
func (f file) holdsAllHandles(thread uint32, own []*writer, held []int) bool {
	handles := len(own) + int(own[len(own)-1].Surplus)
	count := func() int { return process.MinOpens(thread, held) }
	return len(held) >= handles && (handles == 1 || process.Inspect(f.fs.inspections, count) >= handles)
}

// storeFor stores the file if the last close of w calls for that. It requires core.paths.
func (f file) storeFor(ctx context.Context, w *writer, rule replaceRule) error {
	sameHandle := func(other *writer) bool { return other.Handle == w.Handle && other != w }
	killed := f.dead(f.writersWhere(sameHandle)) // their own closes may not have arrived yet
	if err := f.removeKilled(ctx, killed); err != nil {
		return err
	}
	parent := f.findWriter(func(other *writer) bool { return sameHandle(other) && other.Role == opener })
	s := f.current()
	action, err := f.chooseCloseAction(s, w, parent != nil)
	switch action {
	case leaveToOpener:
		f.setStake(parent, max(parent.Stake, w.Stake))
	case leaveToTimer:
		f.offerRecall(ctx)
		f.deferStore(nil)
	case storeNow:
		return f.storeClosed(ctx, s, rule)
	case storeNothing:
	}
	return err
}

// A closeAction is what the last close of a writer does with the changes of a file.
type closeAction uint8

const (
	storeNothing closeAction = iota
	storeNow
	leaveToOpener
	leaveToTimer
)

// chooseCloseAction returns what the last close of w does in the state s, or the error with which it fails.
// openerRemains says that w has inherited its handle from a process that has not closed it.
func (f file) chooseCloseAction(s state, w *writer, openerRemains bool) (closeAction, error) {
	switch {
	case s.isLost():
		return storeNothing, errDiscarded
	case openerRemains && f.fs.isPartOfOpener(s, w):
		return leaveToOpener, nil
	case w.SyncFailed && !s.needsNoClose() && s.unsaved():
		// The program believes that its changes are lost, so they must not appear after all.
		return storeNothing, errSyncFailed
	case f.fs.mayDeferStore(s):
		return leaveToTimer, nil
	case s.needsNoClose() || f.wasChangedThrough(w.Handle):
		return storeNow, nil
	case w.Stake == bystander && s.unsaved() && len(f.writers) == 1:
		return storeNothing, errKilled // w relied on another writer to store the file, and none is left
	}
	return storeNothing, nil
}

// isPartOfOpener reports whether the close of an heir leaves the store to the opener, which decides when a checkpoint
// is complete. Otherwise each command in "for ...; do command; done >out" would upload the whole file too.
func (c *core) isPartOfOpener(s state, heir *writer) bool {
	return heir.Stake != author || heir.hasStream || c.cfg.AtomicFiles.Match(s.key) || !c.mayBeLog(s.key)
}

// mayDeferStore reports whether a close can leave the changes of a log to the timer.
func (c *core) mayDeferStore(s state) bool {
	withinLimit := s.Deferred || c.deferredStores.Load() < maxDeferredStores // a deferred file is counted already
	return c.isLazy(s) && s.isBetweenStores(time.Now()) && withinLimit
}

// storeClosed stores a file that was closed in the state s. It requires core.paths.
func (f file) storeClosed(ctx context.Context, s state, rule replaceRule) error {
	if s.isEmptied() {
		if err := f.prepareEmpty(ctx); err != nil {
			return err
		}
	}
	if err := f.commitWith(ctx, rule); err != nil {
		return err
	}
	f.fs.noteClosed(s)
	return nil
}

func (f file) wasChangedThrough(handle uint64) bool {
	return f.findWriter(func(w *writer) bool { return w.Handle == handle && w.Stake >= truncator }) != nil
}

// releaseWriters removes the writers of a handle that no process holds any more. It requires core.paths.
func (f file) releaseWriters(handle uint64) error {
	ofHandle := func(w *writer) bool { return w.Handle == handle }
	err := f.removeVanished(f.dead(f.writersWhere(ofHandle)))
	for _, w := range f.writersWhere(ofHandle) {
		if w.Stake == noStake && len(f.writers) > 1 {
			f.removeWriter(w)
		} else {
			f.closeInBackground(w, nil)
		}
	}
	return err
}

// conclude ends the writing of the file if no writer remains, and returns cause. cause is the reason
// why the last writer could not store the file, or nil.
func (f file) conclude(cause error) error {
	if len(f.writers) > 0 {
		return cause
	}
	isDeferred := cause == nil && f.current().awaitsTimer()
	if !isDeferred {
		f.awaitUpload()
	}
	if cause != nil {
		_ = f.discard(cause)
	}
	f.update(func(s *state) {
		s.Writing = false
		s.Log = s.Log && isDeferred
		s.Redirected = false
		if !s.local() {
			s.lostLease = nil
		}
		// Any other remaining changes are those of killed writers. The name reverts to the stored object,
		// but a child that has inherited a descriptor can still complete the file.
		if !isDeferred && s.unsaved() {
			detach(s)
		}
	})
	s := f.current()
	if !s.isAttached() {
		f.fs.endClaim(f.node, 0)
	}
	if !s.local() && !s.isUnlinked() && s.version.kind != versionJoined { // otherwise its readers need the staging file
		f.closeStaged()
	}
	return cause
}

// descriptors returns a thread's writable descriptors of the file.
func (f file) descriptors(thread uint32) ([]int, error) {
	type result struct {
		held []int
		err  error
	}
	device := f.fs.cfg.Device()
	inode := f.current().ID
	r := process.Inspect(f.fs.inspections, func() *result {
		held, err := process.WriteDescriptors(thread, device, inode)
		return &result{held, err}
	})
	if r == nil {
		return nil, errors.New("timed out inspecting the writing process")
	}
	if r.err != nil {
		return nil, fmt.Errorf("process %d: %w", thread, r.err)
	}
	return r.held, nil
}

// dead returns the writers that are known to have been killed, or to have vanished without a close.
func (f file) dead(writers []*writer) []*writer {
	return slices.DeleteFunc(slices.Clone(writers), func(w *writer) bool {
		if w.Role == departed {
			return true
		}
		fate := f.fs.inspections.Fate(w.Process)
		return fate != process.Killed && fate != process.Vanished
	})
}
