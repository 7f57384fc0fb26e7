package writable

import (
	"bytes"
	"context"
	"slices"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/writable/staging"
)

const (
	// logInterval is the time between two stores of an open log. One log for each of 10,000 ranks
	// then takes 1,000 of the 3,500 writes per second that S3 allows a prefix.
	logInterval = 10 * time.Second
	// logBytesPerSecond limits the average upload rate of a log, which is stored whole each time.
	logBytesPerSecond = 1 << 20
	// parallelLogs stores the logs of 1,000 processes within logInterval at a latency of 100 ms.
	parallelLogs = 16
)

// An urgency says whether the store of a log observes logBytesPerSecond.
type urgency int

const (
	whenDue urgency = iota
	atOnce
)

// detectLog marks the file as a log if a write appends to it, or sends text to a standard stream.
// Binary output, such as that of tar or dd, is of no use unless it is complete.
func (f file) detectLog(w *writer, in *gofuse.WriteIn, data []byte) {
	isText := bytes.IndexByte(data, 0) < 0
	f.update(func(s *state) { s.noteWrite(int64(in.Offset), isText) })
	s := f.current()
	if s.Log {
		return
	}
	isLog := in.Flags&syscall.O_APPEND != 0
	isFirst := w.Stake != author || s.Size == 0
	if !isLog && isFirst && isText {
		isLog = s.Redirected || f.isStandardStream(in.Pid)
	}
	f.update(func(s *state) { s.Log = isLog })
}

// noteWrite updates what is known about the changes to a file, before a write at off.
func (s *state) noteWrite(off int64, isText bool) {
	isFirst := s.Size == 0 && s.StoredSize == 0
	s.NewText = (s.NewText || isFirst) && isText && s.isInUnstoredPart(off)
}

// isInUnstoredPart reports whether a change at off neither replaces stored bytes nor leaves a hole.
func (s state) isInUnstoredPart(off int64) bool { return s.StoredSize <= off && off <= s.Size }

// keepNewText makes new text a log if its last authors were killed. A process pool ends its workers that way.
func (f file) keepNewText(killed []*writer) {
	authors := f.writersWhere(func(w *writer) bool { return w.Stake == author })
	survives := func(w *writer) bool { return !slices.Contains(killed, w) }
	if len(authors) > 0 && !slices.ContainsFunc(authors, survives) {
		f.update(func(s *state) { s.Log = s.Log || s.NewText })
	}
}

func (f file) isStandardStream(thread uint32) bool {
	held, _ := f.descriptors(thread) // the close reports an error
	return onlyStandardStreams(held)
}

// onlyStandardStreams reports whether a process holds a file as nothing but its standard output or
// error. A shell also uses those for a moment when it writes to another descriptor.
func onlyStandardStreams(descriptors []int) bool {
	isOther := func(fd int) bool { return fd != syscall.Stdout && fd != syscall.Stderr }
	return len(descriptors) > 0 && !slices.ContainsFunc(descriptors, isOther)
}

// A logUploader stores open logs without a request from their writers.
type logUploader struct{ *core }

// tendFiles periodically stores logs and removes dead writers, until ctx is done.
func (l logUploader) tendFiles(ctx context.Context) {
	for backoff.Sleep(ctx, logInterval) == nil {
		l.forEachOpen(func(n *node) {
			l.removeDeadWriters(n)
			l.storeLog(n, whenDue)
		})
	}
}

// forEachOpen calls visit concurrently for the files that are being written.
func (l logUploader) forEachOpen(visit func(*node)) {
	var group errgroup.Group
	group.SetLimit(parallelLogs)
	for _, n := range l.nodes.beingWritten() {
		group.Go(func() error {
			visit(n)
			return nil
		})
	}
	_ = group.Wait() // there are no errors
}

// removeDeadWriters finds the writers that will never close the file. The kernel drops the open of
// a process that is killed during a restart, although the previous daemon may have served it.
func (l logUploader) removeDeadWriters(n *node) {
	defer l.lockNode(l.nodes.state(n).ID)()
	if !n.content.TryLock() { // a long upload must not delay the logs
		return
	}
	defer n.content.Unlock()
	file := file{n, l.core}
	killed := dead(n.writers)
	if len(killed) == len(n.writers) && !file.current().isNew() {
		_ = file.removeKilled(killed) // a loss is logged
		file.closeIfUnused()
	}
}

// storeLog stores a copy of n if it is a log with changes. Writes continue during the upload.
// A failure changes nothing, so the next call tries again.
func (l logUploader) storeLog(n *node, u urgency) {
	s := l.nodes.state(n)
	if !s.Log || !s.unsaved() || l.isClosing(n) && u == whenDue {
		return
	}
	l.storing.Add(1)
	defer l.storing.Add(-1)
	defer l.lockNode(s.ID)()
	content, s, err := l.beginUpload(n, u)
	if content != nil {
		err = l.uploadCopy(n, content, s.Changes)
		content.Close()
		n.upload.Unlock()
	}
	if err != nil && !l.stopped() {
		l.cfg.Logger.Warn("cannot store a log; retrying later", "key", s.key, "error", err)
	}
}

// beginUpload returns a copy of a log that is due, with its state, and locks n.upload. Otherwise the
// copy is nil.
func (l logUploader) beginUpload(n *node, u urgency) (*staging.File, state, error) {
	n.content.Lock()
	defer n.content.Unlock()
	n.awaitUpload()
	s := l.nodes.state(n)
	if !s.Log || !s.unsaved() || u == whenDue && time.Now().Before(n.nextUpload) {
		return nil, s, nil
	}
	n.nextUpload = time.Now().Add(time.Duration(s.Size/logBytesPerSecond) * time.Second)
	if err := (file{n, l.core}).rememberAttempt(); err != nil {
		return nil, s, err
	}
	content, err := l.cfg.Backend.Create()
	if err != nil {
		return nil, s, err
	}
	if err := content.CopyFrom(l.ctx, n.staged); err != nil {
		content.Close()
		return nil, s, err
	}
	n.upload.Lock()
	return content, s, nil
}

// uploadCopy stores the content that n had after the given number of changes. It requires n.upload.
func (l logUploader) uploadCopy(n *node, content *staging.File, changes uint64) error {
	if err := l.objects.checkAttempt(l.ctx, n); err != nil {
		return err
	}
	s := l.nodes.state(n)
	sum, err := checksumOf(content)
	if err != nil {
		return err
	}
	l.nodes.update(n, func(s *state) { s.Attempt = attempt{content.Size(), sum} })
	info, err := l.objects.put(l.ctx, content, s.info(), s.Attempt)
	if err == nil {
		l.objects.recordStore(n, changes, info, s.info())
	}
	return err
}

// awaitUpload waits for the periodic store of a log. No other starts while the caller holds n.content.
func (n *node) awaitUpload() {
	n.upload.Lock()
	defer n.upload.Unlock()
}

// storeAllLogs stores the logs regardless of their turn. If ctx is done first, it cancels all
// modifications.
func (l logUploader) storeAllLogs(ctx context.Context) {
	defer context.AfterFunc(ctx, l.cancel)()
	l.forEachOpen(func(n *node) { l.storeLog(n, atOnce) })
}
