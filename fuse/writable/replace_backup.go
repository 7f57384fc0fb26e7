package writable

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// maxHeldBytes is the size up to which a download takes about one round trip.
	maxHeldBytes = 1 << 20
	// optionalCopyTimeout limits each step of a copy without which the close goes ahead, in addition to maxStoreTime.
	optionalCopyTimeout = 10 * time.Second
)

var errOutrun = errors.New("several writers changed the file at once")

// A replacement backs up the version of another writer that a close overwrites. The close calls copyNow or tryCopy for
// each version that it attempts to overwrite, and then finish. See "The last writer wins" in docs/design/writes.md.
type replacement struct {
	objects objectWriter
	version objstore.Info // the latest that the close has tried to overwrite; zero if there was no conflict
	copyKey string        // where its copy is, or ""
	err     error         // why it has no copy
	isSpent bool          // the close has used up its one attempt at an optional copy

	held   *staging.File   // the content of version, if finish must upload it
	writer objstore.Writer // for that upload
}

// begin drops what r has of an earlier version. The writer that has overwritten that one backs it up.
func (r *replacement) begin(version objstore.Info) {
	r.release()
	r.version = version
	r.copyKey = ""
}

func (r *replacement) release() {
	if r.held != nil {
		r.held.Close()
		r.held = nil
	}
}

// copyNow copies version to UnsavedDir, unless it is empty.
func (r *replacement) copyNow(ctx context.Context, version objstore.Info) error {
	r.begin(version)
	if version.Size == 0 {
		return nil
	}
	to := r.objects.previousKey(version.Key)
	r.err = r.objects.copyVersion(ctx, version, to)
	if r.err == nil {
		r.copyKey = to
	}
	return r.err
}

// tryCopy is for a close that goes ahead even without a copy. It only downloads a small version, because most attempts
// in a large race lose, and their copies would displace the useful ones.
func (r *replacement) tryCopy(ctx context.Context, version objstore.Info) {
	r.begin(version)
	ctx, cancel := context.WithTimeout(ctx, optionalCopyTimeout+maxStoreTime(version.Size))
	defer cancel()
	switch {
	case version.Size == 0:
	case r.isSpent:
		if r.err == nil {
			r.err = errOutrun
		}
	case version.Size > maxHeldBytes:
		r.isSpent = true
		_ = r.copyNow(ctx, version) // finish reports the error
	default:
		r.err = r.hold(ctx)
		r.isSpent = r.err != nil && !errors.Is(r.err, objstore.ErrChanged)
	}
}

// hold fetches the content and the encryption key of the version. It does both at once, because each round trip
// before the store gives another writer the time to win.
func (r *replacement) hold(ctx context.Context) error {
	var writerErr, readErr error
	var lookup sync.WaitGroup
	lookup.Go(func() { r.writer, _, writerErr = r.objects.copyWriter(ctx, r.version) })
	r.held, readErr = r.objects.download(ctx, r.version)
	lookup.Wait()
	if writerErr != nil {
		r.release()
		return writerErr
	}
	return readErr
}

// finish completes and reports the backup, given the result of the store. After any error but a conflict, the store may
// have taken effect.
func (r *replacement) finish(storeErr error) {
	defer r.release()
	if r.version.Size == 0 || errors.Is(storeErr, objstore.ErrChanged) {
		return
	}
	if r.held != nil {
		r.upload()
	}
	verb := "has replaced"
	if storeErr != nil {
		verb = "may have replaced"
	}
	outcome := fmt.Sprintf("that version was copied to %q", r.objects.pathOf(r.copyKey))
	if r.copyKey == "" {
		outcome = fmt.Sprintf("no copy of that version could be made: %v", r.err)
	}
	r.objects.noteReplaced(fmt.Sprintf("%q %s a version that another writer saved while the file was open; %s",
		r.objects.pathOf(r.version.Key), verb, outcome))
}

// upload stores the held content. That is the only copy by now, so a kill of the writer does not cancel the upload.
func (r *replacement) upload() {
	ctx, cancel := context.WithTimeout(r.objects.rescueCtx, optionalCopyTimeout)
	defer cancel()
	to := r.objects.previousKey(r.version.Key)
	r.err = putCopy(ctx, r.writer, r.held, to)
	if r.err == nil {
		r.copyKey = to
		r.objects.trimCopies(ctx, r.writer, to)
	}
}
