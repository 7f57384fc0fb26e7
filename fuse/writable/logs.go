package writable

import (
	"bytes"
	"slices"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
)

const (
	// logInterval is the least time between two stores of a log. One log for each of 10,000 ranks
	// then takes 1,000 of the 3,500 writes per second that S3 allows a prefix.
	logInterval = 10 * time.Second
	// logBytesPerSecond limits the average upload rate of a log, which is stored whole each time, to 8.6 GB a day.
	logBytesPerSecond = 100_000
	// retryBytesPerSecond is the same limit for failed stores, which rarely send the whole file.
	retryBytesPerSecond = 1 << 20
	// maxDeferredStores bounds the staging files that stay open to save uploads. Further closes store at once.
	maxDeferredStores = 1024
	// parallelLogs stores the logs of 1,000 processes within logInterval at a latency of 100 ms.
	parallelLogs = 16
)

// detectLog marks the file as a log if a write appends to it, or sends text to a standard stream.
// Binary output, such as that of tar or dd, is of no use unless it is complete.
func (f file) detectLog(w *writer, in *gofuse.WriteIn, data []byte) {
	s := f.current()
	if s.Log {
		return
	}
	isAppend := in.Flags&syscall.O_APPEND != 0
	isLog := isAppend
	isFirst := w.Stake != author || s.Size == 0
	if !isLog && isFirst && bytes.IndexByte(data, 0) < 0 {
		isLog = s.Redirected || f.isOnlyStream(in.Pid)
	}
	if isLog && f.fs.mayBeLog(s.key) {
		f.update(func(s *state) {
			s.Log = true
			s.isOutput = !isAppend
		})
	}
}

// mayGrow reports whether the file is a log that will probably be stored again after a store under key. A rename ends
// a log, and so does the last close of a command's output.
func (f file) mayGrow(key string) bool {
	s := f.current()
	isFinished := key != s.key || (s.isOutput && f.isLastClose)
	return s.Log && !isFinished
}

func isStandardStream(fd int) bool { return fd == syscall.Stdout || fd == syscall.Stderr }

func (f file) isOnlyStream(thread uint32) bool {
	held, _ := f.descriptors(thread) // an error gives none
	return onlyStandardStreams(held)
}

// onlyStandardStreams reports whether a process holds a file as nothing but its standard output or
// error. A shell also uses those for a moment when it writes to another descriptor.
func onlyStandardStreams(descriptors []int) bool {
	isOther := func(fd int) bool { return !isStandardStream(fd) }
	return len(descriptors) > 0 && !slices.ContainsFunc(descriptors, isOther)
}

// isDue reports whether another store of a log stays within logBytesPerSecond.
func (s state) isDue(now time.Time) bool {
	return s.sinceStore(now) >= time.Duration(min(s.Size, s.StoredSize)/logBytesPerSecond)*time.Second
}

// sinceStore returns the time since the last store. The clock may have been set back.
func (s state) sinceStore(now time.Time) time.Duration {
	return now.Sub(time.Unix(0, s.StoredAt)).Abs()
}

// isBetweenStores reports whether the interval since the last store of a log is still running.
func (s state) isBetweenStores(now time.Time) bool {
	return s.Deferred || s.Attempt != attempt{} || s.sinceStore(now) < logInterval || !s.isDue(now)
}

// isLazy reports whether a close may succeed and leave the changes of a file to the timer.
func (c *core) isLazy(s state) bool {
	return s.Log && s.onlyGrew() && s.unsaved() && c.cfg.LazyAppends.Match(s.key)
}

// awaitsTimer reports whether the changes must be kept although the file may have no writer.
func (s state) awaitsTimer() bool { return s.Deferred && s.needsNoClose() }

// isOrphan reports whether the file has only the data of killed writers, and has lost its name.
func (s state) isOrphan() bool { return s.unsaved() && !s.Writing && !s.isAttached() && s.Size > 0 }

// deferStore leaves the changes of a log or of killed writers to the timer. cause is the error of a store, or nil.
func (f file) deferStore(cause error) {
	if cause != nil {
		f.overdue.CompareAndSwap(nil, f.fs.newWait(f.node, cause))
	}
	if f.current().Deferred {
		return
	}
	f.acknowledge()
	f.fs.chargeDeferred()
	f.update(func(s *state) {
		s.Deferred = true
		s.Lookups++
	})
}

func (c *core) chargeDeferred() {
	c.deferredStores.Add(1)
	c.cfg.Descriptors.Force(1)
}

func (f file) endDeferral() {
	f.update(func(s *state) { s.Deferred = false })
	if !f.current().needsNoClose() { // a new writer has taken over the changes
		f.overdue.Store(nil)
	}
	_ = f.conclude(nil)
	f.closeIfUnused()
	f.fs.deferredStores.Add(-1)
	f.fs.cfg.Descriptors.Release(1)
	f.fs.nodes.forget(f.current().ID, 1)
}
