package writable

import (
	"context"
	"errors"
	"fmt"

	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/objstore"
)

// A Cluster connects a mount to the mounts of the same bucket on all nodes. The effect of a call is
// visible on every node when it returns. Calls do not fail: without the other nodes, they use what
// this node knows. See "Failed stores" and "Lookups" in docs/design/writes.md.
//
// A failure is a file whose changes a mount could not store. Many programs ignore the result of
// close and then delete their previous checkpoint, so a failure protects the stored data under the
// prefix of that mount.
type Cluster interface {
	// Failed records the failure of a file of size bytes.
	Failed(ctx context.Context, key string, size int64, writer process.Program)
	// Stored clears the failure of key, for which a thread has stored size bytes.
	Stored(ctx context.Context, key string, size int64, thread uint32)
	// Protecting returns the failures that protect key. It first clears those that the job of the
	// thread supersedes.
	Protecting(ctx context.Context, key string, thread uint32) Failures
	// Under is like Protecting for the failures of the keys that start with dir.
	Under(ctx context.Context, dir string, thread uint32) Failures

	// Generation returns a number that changes whenever any node calls Advance, or 0 if it is unknown.
	Generation(context.Context) uint64
	// Advance announces that a directory has been removed or replaced.
	Advance(context.Context)
}

// Failures describes a set of failures.
type Failures struct {
	Count  int
	First  string // one of the keys
	HasKey bool   // the key in the query is one of them
}

func (f Failures) refusal() error {
	if f.Count == 0 {
		return nil
	}
	return fmt.Errorf("refusing to delete or overwrite data, because %q was not stored", f.First)
}

// isFailure reports whether a discard with the given cause is a failure. A killed writer does not
// go on to delete anything, and after a conflict the name has the content of the winner.
func isFailure(cause error) bool {
	return !errors.Is(cause, errKilled) && !errors.Is(cause, objstore.ErrChanged)
}

// addFailure records that the changes of s are lost, even during a shutdown. It must not be called
// with t.mu held.
func (t *table) addFailure(s state) {
	t.cfg.Cluster.Failed(context.Background(), s.key, s.Size, s.Program)
}

// A guard refuses the changes that a failure forbids.
type guard struct {
	cluster Cluster
	ctx     context.Context
}

// checkDelete returns an error if a failure forbids a thread to destroy the data of key.
func (g guard) checkDelete(thread uint32, key string) error {
	return g.cluster.Protecting(g.ctx, key, thread).refusal()
}

// checkOverwrite is like checkDelete, but allows a failed key to be stored again.
func (g guard) checkOverwrite(thread uint32, key string) error {
	failures := g.cluster.Protecting(g.ctx, key, thread)
	if failures.HasKey {
		return nil
	}
	return failures.refusal()
}

// checkKey is checkOverwrite for an unknown thread, which supersedes no failure.
func (g guard) checkKey(key string) error { return g.checkOverwrite(0, key) }

// checkComplete returns an error if a file under dir has failed. A rename would publish the
// directory without it.
func (g guard) checkComplete(thread uint32, dir string) error {
	failures := g.cluster.Under(g.ctx, dir, thread)
	if failures.Count > 0 {
		return fmt.Errorf("the directory is incomplete, because %q was not stored", failures.First)
	}
	return nil
}

// programOf returns the program of a thread, or the zero Program if that is unknown.
func programOf(thread uint32) process.Program {
	return process.Within(func() process.Program {
		p, _ := process.ProgramOf(thread) // an unknown program counts as exited
		return p
	})
}
