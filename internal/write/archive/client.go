package archive

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/internal/observe/report"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/writeback"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/dir"
)

const (
	// probeTimeout bounds the delay that an unreachable archive adds to a mount.
	probeTimeout = 10 * time.Second
	// compareBytes is the step in which a file is compared with its previous version.
	compareBytes = 32 << 10
)

// Format probes the archive, sets a.Capabilities and creates the queue. It fails if the file system cannot
// hold a queue, or if the archive refuses a directory's first mount. Other failures of the archive only
// yield a warning, so that a job can restart during an outage.
func (s *Service) Format(ctx context.Context, a *Access) (warning string, err error) {
	w, err := directoryWriter(s.cfg.Origins, a)
	if err != nil {
		return "", err
	}
	tree, err := w.OpenDir(a.DirPrefix)
	if err != nil {
		return "", err
	}
	defer tree.Close()
	_, err = tree.Lstat(a.queueName())
	isNew := err != nil
	probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	a.Capabilities, err = s.probe(probeCtx, a)
	if err != nil && probeCtx.Err() != nil {
		err = fmt.Errorf("%w: no success within %v", objstore.ErrUnavailable, probeTimeout)
	}
	if isNew && objstore.IsPermanent(err) || ctx.Err() != nil {
		return "", cmp.Or(ctx.Err(), err)
	}
	if err != nil {
		warning = fmt.Sprintf("changes will wait for the archive, which cannot be written now: %v", err)
	}
	if err := tree.Mkdir(a.queueName(), 0o700); ignore(err, fs.ErrExist) != nil {
		return "", err
	}
	q, err := openQueue(s.cfg.Origins, a)
	if err != nil {
		return "", err
	}
	defer q.close()
	err = q.format(ctx)
	if errors.Is(err, errors.ErrUnsupported) {
		_ = tree.Remove(a.queueName()) // it stays if another node has formatted it
	} else if isFull(err) && !isNew {
		err = nil // the mount's worker frees space
	}
	return warning, err
}

// probe is like [objstore.Probe], and also tests that the archive reports a missing object as such.
func (s *Service) probe(ctx context.Context, a *Access) (objstore.Capabilities, error) {
	w, err := s.cfg.Origins.Writer(a.Bucket, a.Identity())
	if err != nil {
		return nil, err
	}
	// S3 denies this to credentials that cannot list.
	_, _, err = w.Load(ctx, a.Prefix+objstore.TempPrefix+rand.Text(), "", 0)
	if ignore(err, objstore.ErrNotExist) != nil {
		return nil, err
	}
	return objstore.Probe(ctx, w, objstore.ProbeOptions{Dir: a.Prefix})
}

// OtherQueue returns the path of a queue in the directory of a that belongs to another archive, or "".
// a.Bucket may be zero, for a mount without an archive.
func (s *Service) OtherQueue(a Access) (other string) {
	w, err := directoryWriter(s.cfg.Origins, &a)
	if err != nil {
		return ""
	}
	tree, err := w.OpenDir(a.DirPrefix)
	if err != nil {
		return ""
	}
	defer tree.Close()
	own := a.queueName()
	_ = forEachName(tree, ".", func(name string) error { // the result is only for a warning
		if strings.HasPrefix(name, queuePrefix) && name != own {
			other = path.Join(path.Dir(a.queuePath()), name)
		}
		return nil
	})
	return other
}

// A Client queues the changes of one mount. It implements [writable.Deferred] and is safe for concurrent
// use.
type Client struct {
	access *Access
	worker *worker
}

var _ writable.Deferred = (*Client)(nil)

// Open returns a client for a directory that [Service.Format] has prepared, possibly in an earlier
// process. The service releases the credentials when it no longer needs them. The caller must close the
// client.
func (s *Service) Open(a Access) *Client { return &Client{access: &a, worker: s.attach(&a, true)} }

// Close ends the mount. The copy continues with its credentials.
func (c *Client) Close() { c.worker.removeMount(c.access) }

func (c *Client) withQueue(f func(*queue) error) error {
	q, err := openQueue(c.worker.service.cfg.Origins, c.access)
	if err != nil {
		return err
	}
	defer q.close()
	return f(q)
}

// Resolve implements [writable.Deferred]. The directory has each version at once.
func (c *Client) Resolve(version string) string { return version }

// Locate implements [writable.Deferred].
func (c *Client) Locate(_ context.Context, info objstore.Info) ([]objstore.Info, error) {
	return []objstore.Info{info}, nil
}

// Flush implements [writable.Deferred].
func (c *Client) Flush(context.Context) error { return nil }

// Progress implements [writable.Deferred]. Changes and Bytes may include later changes. A queue that
// cannot be read, and a gap in an archive that is otherwise up to date, are reported in Fatal.
func (c *Client) Progress(ctx context.Context, end uint64) (writable.Progress, error) {
	var v view
	err := c.withQueue(func(q *queue) error {
		v = q.view(ctx)
		return v.err
	})
	p := writable.Progress{Archive: c.access.uri(), End: v.clock}
	if end > 0 {
		p.End = min(end, v.clock)
	}
	switch {
	case err != nil:
		p.Changes = 1
		p.Fatal = err.Error()
	case v.Done < p.End:
		c.worker.noteChange(v.clock)
		v.err = c.worker.current().err
		p.Changes = max(1, v.Changes)
		p.Bytes = v.Bytes
		p.Error = v.problem()
	case v.Gap != "":
		p.Changes = 1
		p.Fatal = v.gapMessage()
	}
	return p, ctx.Err()
}

// Backlog returns the changes that the archive lacks, as far as this node knows of them.
func (c *Client) Backlog() report.Backlog { return c.worker.backlog() }

// Discard implements [writable.Deferred]. It accepts a gap in the archive. If the copy is failing, it
// first drops the versions that the directory no longer has.
func (c *Client) Discard(ctx context.Context) error {
	return c.withQueue(func(q *queue) error {
		v := q.view(ctx)
		switch {
		case v.err != nil:
			return v.err
		case v.Error != "":
			if err := c.awaitTrim(ctx, q); err != nil {
				return err
			}
		case v.Gap == "":
			return syscall.EBUSY
		}
		_, err := q.updateStatus(ctx, func(s *status) error {
			s.Gap = ""
			return nil
		})
		c.worker.hurry()
		return err
	})
}

// awaitTrim asks the leader to trim the queue, and waits for that.
func (c *Client) awaitTrim(ctx context.Context, q *queue) error {
	ctx, cancel := context.WithTimeout(ctx, writeback.StuckTimeout)
	defer cancel()
	s, err := q.updateStatus(ctx, func(s *status) error {
		s.Trim = true
		return nil
	})
	c.worker.hurry()
	for err == nil && s.Trim {
		err = backoff.Sleep(ctx, pollInterval)
		if err == nil {
			s, _, err = q.loadStatus(ctx)
		}
	}
	return err
}

// withSpace calls change, and once more after a trim if the file system is full and the queue is not
// empty. A quota can end the free space without warning.
func (c *Client) withSpace(ctx context.Context, change func(*queue) error) error {
	return c.withQueue(func(q *queue) error {
		err := change(q)
		if isFull(err) && q.view(ctx).hasWork() {
			_ = c.awaitTrim(ctx, q) // an unfinished trim may have freed enough
			err = change(q)
		}
		return err
	})
}

// record makes a change with apply, after it has added e to the queue. Another node therefore cannot see
// the change, and make one that depends on it, before it has its place in the order.
func (c *Client) record(q *queue, e entry, apply func() error) error {
	if !e.isValid() {
		return apply() // a rename into itself, which fails
	}
	files, clock, err := q.add(&e, e.source())
	if err != nil {
		return err
	}
	defer c.worker.noteChange(clock)
	applyErr := apply()
	if applyErr != nil {
		if isMade, _ := q.anyAt(e.Name(), files); !isMade {
			_ = q.remove(e.ID) // otherwise the leader finds the content at its source
			return applyErr
		}
	}
	isRecorded := q.confirm(&e) == nil
	if isRecorded && e.Kind == journal.MakeDir { // other nodes may have changed files since they were linked
		moved, err := listFiles(q.tree, e.Name())
		isRecorded = err == nil && sameFiles(moved, files)
	}
	if isRecorded {
		return applyErr
	}
	return cmp.Or(c.recordAgain(q, e), applyErr)
}

// recordAgain adds a change that has been made, with what its name holds now.
func (c *Client) recordAgain(q *queue, e entry) (err error) {
	e.IsAppend = false
	e.After, err = q.clock()
	if err != nil {
		return err
	}
	_, clock, err := q.add(&e, e.Name())
	if err != nil {
		return err
	}
	_ = q.confirm(&e) // the leader finds the content under its name
	c.worker.noteChange(clock)
	return nil
}

// Writer returns a writer that queues the changes that it makes with w. Keys must be in the mounted
// directory. A change fails with EINVAL or ENAMETOOLONG if the archive cannot hold its name.
func (c *Client) Writer(w *dir.Writer) objstore.Publisher { return recorder{w, c} }

// A recorder queues the changes of a mount. Deletions are split: Unlink removes a file, and Delete the old
// name of a file that a rename has stored.
type recorder struct {
	*dir.Writer
	client *Client
}

var _ writable.Unlinker = recorder{}

// begin returns the entry for a change that starts now.
func (r recorder) begin(q *queue, kind journal.Kind, key, from string) (entry, error) {
	e := entry{Op: journal.Op{
		Kind: kind,
		Key:  strings.TrimPrefix(key, q.DirPrefix),
		From: strings.TrimSuffix(strings.TrimPrefix(from, q.DirPrefix), "/"),
	}}
	if err := q.checkName(e.Name()); err != nil {
		return e, err
	}
	if e.Check("") != nil {
		return e, syscall.EINVAL
	}
	var err error
	e.After, err = q.clock()
	return e, err
}

// change queues and makes a change without new content.
func (r recorder) change(ctx context.Context, kind journal.Kind, key, from string, apply func() error) error {
	return r.client.withSpace(ctx, func(q *queue) error {
		e, err := r.begin(q, kind, key, from)
		if err != nil {
			return err
		}
		return r.client.record(q, e, apply)
	})
}

func (r recorder) Put(
	ctx context.Context, key string, content *io.SectionReader, previous string,
) (info objstore.Info, err error) {
	err = r.client.withSpace(ctx, func(q *queue) error {
		e, err := r.begin(q, journal.Put, key, "")
		if err != nil {
			return err
		}
		e.IsAppend = previous != "" && extends(content, q.tree, e.Key)
		info, err = r.PutWith(ctx, key, content, previous, func(temp string, publish func() error) error {
			e.Blob.ID = temp
			return r.client.record(q, e, publish)
		})
		return err
	})
	return info, err
}

// extends reports whether content is longer than a file and starts with it.
func extends(content *io.SectionReader, root *os.Root, name string) bool {
	f, info, err := openRegular(root, name, os.O_RDONLY)
	if err != nil {
		return false
	}
	defer f.Close()
	if info.Size() >= content.Size() {
		return false
	}
	old := make([]byte, compareBytes)
	next := make([]byte, compareBytes)
	for off := int64(0); off < info.Size(); off += compareBytes {
		n := min(compareBytes, info.Size()-off)
		_, oldErr := f.ReadAt(old[:n], off)
		_, nextErr := content.ReadAt(next[:n], off)
		if oldErr != nil || nextErr != nil || !bytes.Equal(old[:n], next[:n]) {
			return false
		}
	}
	return true
}

func (r recorder) Move(ctx context.Context, from objstore.Info, to, previous string) (info objstore.Info, err error) {
	err = r.change(ctx, journal.Copy, to, from.Key, func() (err error) {
		info, err = r.Writer.Move(ctx, from, to, previous)
		return err
	})
	return info, err
}

func (r recorder) MoveDir(ctx context.Context, from, to string) (moved []objstore.Moved, err error) {
	err = r.change(ctx, journal.MakeDir, to, from, func() (err error) {
		moved, err = r.Writer.MoveDir(ctx, from, to)
		return err
	})
	return moved, err
}

func (r recorder) Delete(ctx context.Context, key, version string) error {
	return r.change(ctx, journal.Delete, key, "", func() error { return r.Writer.Delete(ctx, key, version) })
}

func (r recorder) Unlink(ctx context.Context, info objstore.Info) error {
	return r.Writer.Delete(ctx, info.Key, info.ETag)
}

func (r recorder) MakeDir(ctx context.Context, name string) error {
	return r.client.withSpace(ctx, func(*queue) error { return r.Writer.MakeDir(ctx, name) })
}
