package direct

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/writer"
)

// cleanupTimeout bounds each request that a canceled upload needs so as to leave nothing behind.
const cleanupTimeout = 5 * time.Second

var errTooManyParts = errors.New("the file needs larger parts")

var _ writable.Streamer = (*Backend)(nil)

// A target says where and how an upload is sent.
type target struct {
	key, previous string
	parallel      int // parts in flight
}

// A streamer uploads the parts of a staging file while that is being written.
type streamer struct {
	backend *Backend
	file    *staging.File
	target  target  // of the next upload; without a key, none starts
	current *upload // nil before the first write and after a store
}

// Stream implements [writable.Streamer].
func (b *Backend) Stream(f *staging.File, key, previous string) {
	if f.Observer == nil && b.Bucket.IsObjectStore() {
		w, err := b.partWriter()
		if err != nil {
			return // Store reports it
		}
		f.Observer = &streamer{backend: b, file: f, target: target{parallel: w.ParallelParts()}}
	}
	s, ok := f.Observer.(*streamer)
	if ok {
		s.target.key = key
		s.target.previous = previous
	}
}

func (s *streamer) Changing(off, end int64) {
	if s.current != nil {
		s.current.stream.Changing(off, end)
	}
}

func (s *streamer) Wrote(off, end, size int64) {
	if s.current == nil && s.target.key != "" {
		s.current = s.backend.newUpload(s.file.Draft(), s.target, objstore.MinPartBytes)
	}
	if s.current != nil {
		s.current.stream.Wrote(off, end, size)
	}
}

func (s *streamer) Close(detached bool) {
	u := takeUpload(s.file)
	if detached {
		u.leave()
	} else {
		u.abort()
	}
}

// takeUpload returns the upload that has started while f was written, or nil. The caller must end it.
func takeUpload(f *staging.File) *upload {
	s, ok := f.Observer.(*streamer)
	if !ok {
		return nil
	}
	u := s.current
	s.current = nil
	s.target.key = ""
	return u
}

// storeParts stores content with a multipart upload. early is the upload that started while the file was written, or
// nil. storeParts completes it if it has the same key, previous version and part size. Otherwise, or if early has
// failed, it starts a new upload.
func (b *Backend) storeParts(
	ctx context.Context, content staging.Content, t target, early *upload,
) (objstore.Info, error) {
	partBytes := objstore.PartBytes(content.Size())
	// S3 orders versions by the start of their uploads, so early must have started after the previous version.
	suits := early != nil && early.key == t.key && early.previous == t.previous && early.partBytes == partBytes
	if suits && early.stream.Err() == nil {
		info, err := early.complete(ctx, content.Size())
		if ctx.Err() != nil || !objstore.IsPermanent(err) || errors.Is(err, objstore.ErrChanged) {
			return info, err
		}
	} else {
		early.abort()
	}
	return writer.Restarting(func() (objstore.Info, error) {
		return b.newUpload(content, t, partBytes).complete(ctx, content.Size())
	})
}

// An upload is one multipart upload, which begins at the origin with its first part. It must end with
// complete, abort or leave. The last two accept a nil receiver.
type upload struct {
	target
	backend   *Backend
	content   staging.Content
	partBytes int64
	stream    *staging.Stream

	begin    sync.Once
	token    string        // set by begin
	beginErr error         // set by begin
	note     *staging.Note // set by begin, if the disk allows

	mu   sync.Mutex
	tags map[int64]string // by index
}

func (b *Backend) newUpload(content staging.Content, t target, partBytes int64) *upload {
	u := &upload{target: t, backend: b, content: content, partBytes: partBytes, tags: make(map[int64]string)}
	u.stream = staging.NewStream(partBytes, t.parallel, u.send)
	return u
}

// partWriter returns a writer with the current credentials, which may change during an upload.
func (b *Backend) partWriter() (objstore.PartWriter, error) {
	w, err := b.Origins.Writer(b.Bucket, b.Identity())
	if err != nil {
		return nil, err
	}
	parts, ok := w.(objstore.PartWriter)
	if !ok {
		return nil, fmt.Errorf("multipart upload: %w", errors.ErrUnsupported)
	}
	return parts, nil
}

func (u *upload) send(ctx context.Context, index, n int64) error {
	if index >= objstore.MaxParts {
		return errTooManyParts
	}
	w, err := u.backend.partWriter()
	if err != nil {
		return err
	}
	u.begin.Do(func() { u.start(ctx, w) })
	if u.beginErr != nil {
		return u.beginErr
	}
	part := objstore.Part{Number: int(index) + 1, Offset: index * u.partBytes, Size: n}
	tag, err := w.PutPart(ctx, u.key, u.token, part, u.content)
	u.mu.Lock()
	defer u.mu.Unlock()
	u.tags[index] = tag
	return err
}

// start begins the upload at the origin, and notes it for the next process.
func (u *upload) start(ctx context.Context, w objstore.PartWriter) {
	// An abort needs the upload ID from the response, so let the request run for a moment after ctx is done.
	lasting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(cleanupTimeout, cancel) })()
	w, u.beginErr = objstore.KeepingKey(ctx, w, u.content.Saved, objstore.Info{Key: u.key, ETag: u.previous})
	if u.beginErr != nil {
		return
	}
	u.token, u.beginErr = w.Begin(lasting, u.key, u.backend.Prefix, u.content.Saved)
	if u.beginErr == nil {
		b := u.backend
		// Without a note, an interrupted upload stays for a day; see objstore.Namespace.AbortUploads.
		u.note, _ = b.Area.WriteNote(b.Tenant, b.topic(), u.key+"\x00"+u.token)
	}
}

// complete sends the remaining parts and creates the object. After an error, it aborts the upload.
func (u *upload) complete(ctx context.Context, size int64) (info objstore.Info, err error) {
	defer func() {
		if err != nil {
			u.abort()
		} else {
			u.end((*staging.Note).Remove)
		}
	}()
	if err := u.stream.Flush(ctx, size); err != nil {
		return info, err
	}
	w, err := u.backend.partWriter()
	if err != nil {
		return info, err
	}
	var tags []string
	for index := int64(0); index*u.partBytes < size; index++ {
		tags = append(tags, u.tags[index])
	}
	token, err := w.Seal(u.token, tags, size)
	if err != nil {
		return info, err
	}
	return w.Complete(ctx, u.key, token, u.previous)
}

// abort frees the parts at the origin. If that fails, it leaves them to [Backend.AbortStreams].
func (u *upload) abort() {
	if u == nil {
		return
	}
	u.stream.Stop()
	ctx, cancel := context.WithTimeout(context.Background(), cleanupTimeout)
	defer cancel()
	if u.token != "" && u.backend.abort(ctx, u.key, u.token) != nil {
		u.leave()
		return
	}
	u.end((*staging.Note).Remove)
}

// leave leaves the parts to [Backend.AbortStreams].
func (u *upload) leave() {
	if u != nil {
		u.end((*staging.Note).Leave)
	}
}

func (u *upload) end(dispose func(*staging.Note)) {
	u.stream.Stop()
	if u.note != nil {
		dispose(u.note)
	}
}

func (b *Backend) abort(ctx context.Context, key, token string) error {
	w, err := b.partWriter()
	if err != nil {
		return err
	}
	return w.Abort(ctx, key, token)
}

// topic returns the name under which uploads are noted on disk. Mounts of the same bucket and prefix share it, and may
// abort each other's interrupted uploads.
func (b *Backend) topic() string {
	id := fmt.Appendf(nil, "%q %q %q", b.Bucket.Origin, b.Bucket.Name, b.Prefix)
	return fmt.Sprintf("%.16x", sha256.Sum256(id))
}

// AbortStreams implements [writable.Streamer].
func (b *Backend) AbortStreams(ctx context.Context) error {
	return b.Area.ResolveNotes(ctx, b.topic(), func(text string) error {
		key, token, complete := strings.Cut(text, "\x00")
		if !complete {
			return nil // a power cut has emptied it
		}
		return b.abort(ctx, key, token)
	})
}
