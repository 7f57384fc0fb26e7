package objstore

import (
	"context"
	"io"
	"sync/atomic"
	"time"
)

// TempPrefix starts the names of temporary objects that Shardwell creates at an origin.
const TempPrefix = ".shardwell-upload-"

// A Writer modifies one bucket. Its methods are safe for concurrent use.
//
// A method returns nil only after the change is durable and visible to all readers. After an
// error, an object has either its old or its complete new content.
//
// The argument previous is the version tag that the destination must have, or "" if it must not
// exist. If the destination differs, the error is [ErrChanged]. Directory names end in a slash.
// [Probe] finds out whether the origin enforces these conditions.
type Writer interface {
	// Put stores content, which must not change during the call, and returns the new version. saved is zero unless the
	// content is a program's file.
	Put(ctx context.Context, key string, content *io.SectionReader, previous string, saved Saved) (Info, error)
	Namespace
}

// A Namespace has the methods of a [Writer] that transfer no content.
type Namespace interface {
	// PutLink creates a symbolic link at key, with the same conditions as [Writer.Put]. target must satisfy [IsLink].
	// Moving or copying a link yields a link, and no other operation creates one.
	PutLink(ctx context.Context, key, target, previous string) (Info, error)
	// Move renames an object. After an error, both names may exist.
	Move(ctx context.Context, from Info, to, previous string) (Info, error)
	// Delete deletes key if it has the given version, or any version if that is "". Deleting a
	// missing key succeeds. seen decides whether a request with an unknown outcome is repeated.
	Delete(ctx context.Context, key, version string, seen Target) error

	// OpenedAt returns [Saved.Opened] for the current version of key, or the zero time.
	OpenedAt(ctx context.Context, key string) (time.Time, error)
	// SetMode changes the permissions of a file or directory, if the origin has any. from is the mode that the program
	// has seen, which need not be the real one, so only the difference applies. If the new mode denies reading
	// to the group or to others, they also lose every other permission that it lacks.
	SetMode(ctx context.Context, key string, from, to uint32) error

	// MakeDir makes dir exist even while it is empty. It succeeds if dir exists.
	MakeDir(ctx context.Context, dir string) error
	// ClaimDir is like MakeDir, but returns [ErrChanged] if another call has made dir. The caller must have found dir
	// missing just before. A file system cannot recognize the success of a repeated claim.
	ClaimDir(ctx context.Context, dir string, claim Claim) error
	// RemoveDir undoes MakeDir. It never deletes the objects in dir. seen describes its marker, as for Delete.
	RemoveDir(ctx context.Context, dir string, seen Target) error
	// MoveDir renames a directory. The destination must be missing or empty. If the rename cannot be atomic, files are
	// copied in [CopyOrder] and then deleted from the source in reverse order. The destination stays hidden until it is
	// complete (see [HideArriving]), and repeating an interrupted call completes the move.
	MoveDir(ctx context.Context, from, to string, guard Guard) ([]Moved, error)
	// ClearArrival removes the marker and the hidden copies that an unfinished MoveDir has left in dir, if any. It
	// never deletes the only copy of a file.
	ClearArrival(ctx context.Context, dir string, guard Guard) error

	// AbortUploads frees the unfinished uploads under dir that started before the given time.
	AbortUploads(ctx context.Context, dir string, before time.Time) error
}

// A Guard returns an error unless the caller is still the only one that may move a directory to a name or clear it.
type Guard func(context.Context) error

// Moved describes an object before and after a rename.
type Moved struct{ From, To Info }

// WriteStats counts the activity of Writers.
type WriteStats struct {
	Bytes   atomic.Int64 // accepted by the origin, including parts of unfinished uploads
	Retries atomic.Int64
}

// A Gate applies a node's limits, retries and health tracking to the requests of a [Writer].
type Gate interface {
	// Do waits until the limits allow a request, and then calls attempt, which must send one request for key. It
	// repeats the call after transient errors, like [Retry]. A [Ticket] in ctx sets the priority.
	Do(ctx context.Context, key string, attempt func() error) error
	Pace
}

// Repeat calls f until it succeeds, fails permanently, or has kept failing for timeout. It backs off like [Retry]. A
// zero timeout means the default. The returned error matches the last error from f.
func Repeat(ctx context.Context, timeout time.Duration, f func() error) error {
	return RetryConfig{Timeout: timeout}.Repeat(ctx, "", f)
}

// Repeat retries f like the function [Repeat], but with the settings in cfg. It reports each retry to cfg.OnRetry as an
// [OpWrite] of key. The returned error matches the last error from f.
func (cfg RetryConfig) Repeat(ctx context.Context, key string, f func() error) error {
	err := f()
	state := NewRetry(nil, cfg).newState(OpWrite, key) // an upload may take longer than the timeout
	for ; err != nil; err = f() {
		if err := state.backOff(ctx, err); err != nil {
			return err
		}
	}
	return nil
}
