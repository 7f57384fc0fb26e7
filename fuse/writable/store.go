package writable

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// killPoll is the time between two checks of a caller that waits for a store. Most stores end before
// the first.
const killPoll = time.Second

// A checksum identifies the content of a file.
type checksum = [sha256.Size]byte

// An attempt describes the content of a store whose outcome is unknown, because the daemon was
// killed or the response was lost. The zero value describes none.
type attempt struct {
	Size int64
	Sum  checksum
}

func checksumOf(f *staging.File) (checksum, error) {
	hash := sha256.New()
	_, err := io.CopyN(hash, io.NewSectionReader(f, 0, f.Size()), f.Size())
	return checksum(hash.Sum(nil)), err
}

// commit stores the changes, if any. If that fails, it discards them, unless another writer or the
// periodic store of a log will try again. caller is the thread that waits, or 0. It requires core.paths.
func (f file) commit(caller uint32) error {
	err := f.settle()
	s := f.current()
	if s.Failed {
		return errDiscarded
	}
	if !s.unsaved() {
		return nil
	}
	if err == nil && s.Overwrites { // the failure may be newer than the change
		err = f.fs.guard.checkKey(s.key)
	}
	var info objstore.Info
	if err == nil {
		info, err = f.putUnlessKilled(caller, s.info())
	}
	if err == nil {
		f.setStored(info, s.info())
		return nil
	}
	if f.fs.stopped() {
		return err
	}
	willRetry := s.Log || len(f.writers) > 1
	if !willRetry || !isFailure(err) {
		return f.discard(err)
	}
	f.fs.nodes.addFailure(s)
	for _, w := range f.writers {
		f.setStake(w, max(w.Stake, truncator)) // so that its close tries again
	}
	return err
}

// putUnlessKilled is like putStaged, but returns errKilled if SIGKILL ends the file's only writer while
// its thread caller waits. The kernel would keep the process until the reply. Logs outlast a kill.
func (f file) putUnlessKilled(caller uint32, target objstore.Info) (objstore.Info, error) {
	if caller == 0 || len(f.writers) != 1 || f.current().Log {
		return f.putStaged(f.fs.ctx, target)
	}
	writer := f.writers[0].Process
	isKilled := func() bool {
		id, _ := process.ID(caller) // 0 matches no writer
		return id == writer && process.HasSIGKILL(caller)
	}
	ctx, cancel := context.WithCancelCause(f.fs.ctx)
	defer cancel(nil)
	go func() {
		for backoff.Sleep(ctx, killPoll) == nil {
			if process.Within(isKilled) {
				cancel(errKilled)
			}
		}
	}()
	info, err := f.putStaged(ctx, target)
	if err != nil && errors.Is(context.Cause(ctx), errKilled) {
		return info, errKilled
	}
	return info, err
}

// putStaged replaces target, whose ETag is empty if it does not exist, with the staging file. It can
// be repeated until setStored is called, and requires core.paths.
func (f file) putStaged(ctx context.Context, target objstore.Info) (objstore.Info, error) {
	f.update(func(s *state) { s.Storing = true })
	return f.fs.objects.put(ctx, f.staged, target, f.current().Attempt)
}

// setStored records that the node's content is now the object info, which has overwritten replaced.
func (f file) setStored(info, replaced objstore.Info) {
	f.closeReader()
	f.fs.objects.recordStore(f.node, f.current().Changes, info, replaced)
	f.setAllStakes(noStake)
}

// adopt makes info the version that the next store replaces.
func (s *state) adopt(info objstore.Info) {
	s.version = info.ETag
	s.StoredSize = info.Size
	s.Attempt = attempt{}
}

// rememberAttempt saves the checksum of a store with an unknown outcome, before the content changes.
func (f file) rememberAttempt() error {
	if !f.current().Storing {
		return nil
	}
	sum, err := checksumOf(f.staged)
	if err != nil {
		return err
	}
	f.update(func(s *state) {
		s.Attempt = attempt{f.staged.Size(), sum}
		s.Storing = false
	})
	return nil
}

// settle brings the node's version up to date with its own stores. It waits for the periodic store
// of a log, and checks whether an earlier attempt has succeeded.
func (f file) settle() error {
	f.awaitUpload()
	return f.fs.objects.checkAttempt(f.node)
}

// A foundObject is the current object at a key. Its ETag is empty if there is none.
type foundObject struct {
	objstore.Info
	checksum func() (checksum, error) // reads the object once
}

func (o foundObject) isResultOf(a attempt) (bool, error) {
	if a == (attempt{}) || o.ETag == "" || o.Size != a.Size {
		return false, nil
	}
	sum, err := o.checksum()
	return err == nil && sum == a.Sum, err
}
