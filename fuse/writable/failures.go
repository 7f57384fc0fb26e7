package writable

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/process"
	"github.com/shardwell/shardwell/objstore"
)

// maxFailures bounds table.failures. Further failures share one entry, which only a restart of the
// job clears.
const maxFailures = 4096

// A failure is a file whose changes the mount could not store. Many programs ignore the result of
// close and then delete their previous checkpoint, so the mount refuses to destroy stored data while
// a failure is outstanding. See "Failed stores" in docs/design/writes.md.
type failure struct {
	key  string
	size int64 // of the lost content, in bytes
	extension
	slot int64
}

// isFailure reports whether a discard with the given cause is a failure. A killed writer does not
// go on to delete anything, and after a conflict the name has the content of the winner.
func isFailure(cause error) bool {
	return !errors.Is(cause, errKilled) && !errors.Is(cause, objstore.ErrChanged)
}

// addFailure records that the changes of s are lost.
func (t *table) addFailure(s state) {
	t.mu.Lock()
	defer t.mu.Unlock()
	key := s.key
	old, exists := t.failures[key]
	if !exists && len(t.failures) >= maxFailures {
		key = t.cfg.Prefix + "*"
		old, exists = t.failures[key]
	}
	slot := old.slot
	if !exists {
		slot = t.allocate()
	}
	saved := state{key: key, attrs: attrs{Size: s.Size}}
	saved.Program = s.Program
	saved.FailedAt = process.Uptime()
	t.indexFailure(slot, saved)
	if err := t.save(slot, saved); err != nil {
		t.cfg.Logger.Error("a restart will forget that a file was not stored", "key", key, "error", err)
	}
}

// indexFailure adds the failure that is saved in a slot. It requires t.mu.
func (t *table) indexFailure(slot int64, saved state) {
	t.failures[saved.key] = failure{key: saved.key, size: saved.Size, extension: saved.extension, slot: slot}
}

// clearFailure removes f, unless its key has failed again since.
func (t *table) clearFailure(f failure) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.failures[f.key] != f {
		return
	}
	delete(t.failures, f.key)
	_ = t.save(f.slot, state{}) // a leftover record errs on the safe side
	t.free = append(t.free, f.slot)
}

// outstanding returns the failures, sorted by key.
func (t *table) outstanding() []failure {
	t.mu.Lock()
	defer t.mu.Unlock()
	byKey := func(a, b failure) int { return strings.Compare(a.key, b.key) }
	return slices.SortedFunc(maps.Values(t.failures), byKey)
}

func (f failure) refusal() error {
	return fmt.Errorf("refusing to delete or overwrite data, because %q was not stored", f.key)
}

// checkDelete returns an error if a failure forbids the calling thread to destroy stored data.
func (f *FS) checkDelete(thread uint32) error { return f.checkOverwrite(thread, "") }

// checkOverwrite is like checkDelete, but allows a failed key to be stored again.
func (f *FS) checkOverwrite(thread uint32, key string) error {
	if len(f.nodes.outstanding()) == 0 {
		return nil
	}
	f.clearSuperseded(programOf(thread), 0)
	return f.checkKey(key)
}

// checkKey returns an error if there are failures and key is not one of them.
func (f *FS) checkKey(key string) error {
	failures := f.nodes.outstanding()
	if len(failures) == 0 || slices.ContainsFunc(failures, func(f failure) bool { return f.key == key }) {
		return nil
	}
	return failures[0].refusal()
}

// checkComplete returns an error if a file under dir has failed. A rename would publish the
// directory without it.
func (f *FS) checkComplete(thread uint32, dir string) error {
	if f.checkDelete(thread) == nil {
		return nil
	}
	for _, failure := range f.nodes.outstanding() {
		if strings.HasPrefix(failure.key, dir) {
			return fmt.Errorf("the directory is incomplete, because %q was not stored", failure.key)
		}
	}
	return nil
}

// clearKey removes the failure of a key that has been stored.
func (f *FS) clearKey(key string) {
	for _, failure := range f.nodes.outstanding() {
		if failure.key == key {
			f.nodes.clearFailure(failure)
		}
	}
}

// clearSuperseded removes the failures of the jobs that p has restarted. storedBytes is the size of
// a file that p has just stored, or 0.
func (f *FS) clearSuperseded(p process.Program, storedBytes int64) {
	for _, failure := range f.nodes.outstanding() {
		if failure.isSupersededBy(p, storedBytes) && inspectWithin(failure.Program.Exited) {
			f.nodes.clearFailure(failure)
			f.cfg.Logger.Info("a restarted job has superseded a file that was not stored", "key", failure.key)
		}
	}
}

// isSupersededBy reports whether p is a new run of the job, as opposed to a later command of the same
// run, such as rm. A new run has the same command line or saves a checkpoint. Half of the lost size
// tells a checkpoint, whose size may vary, from a marker.
func (f failure) isSupersededBy(p process.Program, storedBytes int64) bool {
	if p.Started < f.FailedAt {
		return false
	}
	return p.Command == f.Program.Command || storedBytes > f.size/2
}

// programOf returns the program of a thread, or the zero Program if that is unknown.
func programOf(thread uint32) process.Program {
	return inspectWithin(func() process.Program {
		p, _ := process.ProgramOf(thread) // an unknown program clears no failure
		return p
	})
}

// inspectWithin returns the result of read, or the zero value after inspectTimeout.
func inspectWithin[T any](read func() T) T {
	done := make(chan T, 1)
	go func() { done <- read() }()
	select {
	case result := <-done:
		return result
	case <-time.After(inspectTimeout):
		var zero T
		return zero
	}
}
