// Package writer implements [objstore.Publisher] for stores with flat keys, conditional writes and uploads in
// parts. Packages s3, gcs and azure supply the requests, as a [Bucket].
//
// If the response to a successful write is lost, the retry fails its precondition. Each object therefore stores a
// unique write ID, which lets the writer tell its own earlier attempt from a real conflict.
//
// Renaming a directory copies every object and then deletes the sources. The order matters, because a job must never
// find a completion marker without its checkpoint. An interrupted rename must also be repeatable. Both properties rely
// on metadata in each object: the write ID, and the position set by [Writer.At].
package writer

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"maps"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Marks are the entries that a Writer adds to [Metadata.User]. Their names have no separators, because Azure allows no
// hyphen and some proxies drop headers with an underscore.
const (
	// WriteIDMark is the user metadata key for a text that tells one write of an object from the others.
	WriteIDMark  = "shardwellwrite"
	positionMark = "shardwellposition" // the one given to [Writer.At], in 16 hexadecimal digits
	// MadeMark is the user metadata key for a time, in RFC 3339 format, that overrides the store's own timestamp. It
	// holds a directory's creation time or the time given to [Writer.At]. The store's timestamp may be rounded to
	// seconds, and for a background upload it shows the upload rather than the save.
	MadeMark = "shardwellmade"
)

// Config configures a [Writer]. It also implements [objstore.Gate] for the Writer's requests. Timeout and Stats are
// required.
type Config struct {
	Gate     objstore.Gate // if nil, requests have no limits and are retried for Timeout
	Timeout  time.Duration // for the response to one request, which may wait for a copy
	Stats    *objstore.WriteStats
	Budget   *budget.Budget  // for Load
	MaxParts int             // limits the concurrent parts of one upload; values below 32 count as 32
	Place    objstore.Bucket // as readers name the bucket; see [objstore.Bucket.ArrivalSeal]
}

// WaitN implements [objstore.Gate].
func (c Config) WaitN(ctx context.Context, n int) error {
	if c.Gate == nil {
		return nil
	}
	return c.Gate.WaitN(ctx, n)
}

// A Writer modifies one bucket. It streams content, so its memory use does not depend on the object size.
type Writer struct {
	cfg    Config
	bucket Bucket
	marks  map[string]string // from At
}

var (
	_ objstore.Publisher  = (*Writer)(nil)
	_ objstore.PartWriter = (*Writer)(nil)
	_ objstore.TreeLister = (*Writer)(nil)
	_ objstore.DirDater   = (*Writer)(nil)
	_ objstore.FileDater  = (*Writer)(nil)
)

// New returns a writer for b.
func New(cfg Config, b Bucket) *Writer { return &Writer{cfg: cfg, bucket: b} }

// At implements [objstore.TreeLister].
func (w *Writer) At(position uint64, made time.Time) objstore.Publisher {
	marks := map[string]string{positionMark: fmt.Sprintf("%016x", position), MadeMark: formatTime(made)}
	return &Writer{cfg: w.cfg, bucket: w.bucket, marks: marks}
}

// newWriteID returns a unique ID. It starts with the current time, to order objects with the same modification time.
func newWriteID() string { return fmt.Sprintf("%016x-%s", time.Now().UnixNano(), rand.Text()) }

// mark returns a copy of m with the marks of a write.
func (w *Writer) mark(m Metadata, writeID string) Metadata {
	user := make(map[string]string)
	maps.Copy(user, m.User)
	user[WriteIDMark] = writeID
	delete(user, positionMark)
	maps.Copy(user, w.marks)
	m.User = user
	return m
}

// fail adds the operation and the object to err, which may be nil.
func (w *Writer) fail(op objstore.Op, key string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %s%s: %w", op, w.bucket.URI, key, err)
}

// change calls send, which modifies key, and completes its error.
func (w *Writer) change(ctx context.Context, key string, send func(context.Context) error) error {
	err := w.bucket.CheckKey(key)
	if err == nil {
		err = send(objstore.WithStallTimeout(ctx, w.cfg.Timeout))
	}
	return w.fail(objstore.OpWrite, key, err)
}

// create calls send, which makes the write c, and returns the new version.
func (w *Writer) create(
	ctx context.Context, c Write, send func(context.Context) (objstore.Info, error),
) (info objstore.Info, err error) {
	err = w.change(ctx, c.Key, func(ctx context.Context) error {
		sendCtx, unanswered := watchAttempts(ctx)
		created, err := send(sendCtx)
		switch {
		case err == nil && w.bucket.Describe != nil:
			info, err = w.bucket.Describe(created, c.User)
		case err == nil && w.bucket.Version != nil && created.ETag != "" && c.User[MadeMark] == "":
			info = objstore.Info{Key: c.Key, Size: c.Size, ETag: w.bucket.Version(created.ETag), ModTime: time.Now()}
			info.FileTime = FileTime(c.User[FileTimeMark])
		case err == nil || objstore.IsPermanent(err):
			info, err = w.confirm(ctx, c, created.ETag, err)
		}
		if isRejection(err) && unanswered.Load() {
			return fmt.Errorf("%w: %w", err, objstore.ErrMaybeStored)
		}
		return err
	})
	return info, err
}

// confirm looks for the version that c has created, given the outcome of its last request.
func (w *Writer) confirm(ctx context.Context, c Write, etag string, err error) (objstore.Info, error) {
	current, statErr := w.bucket.Stat(ctx, c.Key)
	hasWriteID := statErr == nil && current.User[WriteIDMark] == c.User[WriteIDMark]
	lacksETag := err != nil || etag == "" // Ceph omits it from some responses
	err = asConflict(err)
	switch {
	case hasWriteID && (lacksETag || sameETag(current.ETag, etag)):
		return current.Info, nil
	case isRejection(err) && statErr != nil && !errors.Is(statErr, objstore.ErrNotExist):
		return objstore.Info{}, statErr // the outcome is unknown
	case lacksETag:
		return objstore.Info{}, cmp.Or(err, statErr, errors.New("the response has no ETag"))
	}
	return objstore.Info{Key: c.Key, Size: c.Size, ETag: etag, ModTime: time.Now()}, nil
}

// isRejection reports whether err is how an origin can answer the retry of a write that has succeeded.
func isRejection(err error) bool {
	return errors.Is(err, objstore.ErrChanged) || errors.Is(err, objstore.ErrInvalid)
}

func sameETag(a, b string) bool { return chunk.ParseVersion(a).ETag == chunk.ParseVersion(b).ETag }

// asConflict converts [objstore.ErrNotExist] from a write to [objstore.ErrChanged], because an object that the write
// needs has been deleted. It returns other errors unchanged.
func asConflict(err error) error {
	if errors.Is(err, objstore.ErrNotExist) {
		return objstore.ErrChanged
	}
	return err
}

// checkCondition returns [objstore.ErrChanged] if the precondition of c does not hold. Without this check, a write that
// takes many requests would find that out only at its last request.
func (w *Writer) checkCondition(ctx context.Context, c Write) error {
	current, err := w.bucket.Stat(ctx, c.Key)
	if err != nil && !errors.Is(err, objstore.ErrNotExist) {
		return err
	}
	if current.ETag != c.Previous {
		return objstore.ErrChanged
	}
	return nil
}

// Put implements [objstore.Writer].
func (w *Writer) Put(
	ctx context.Context, key string, content *io.SectionReader, previous string, saved objstore.Saved,
) (objstore.Info, error) {
	if content.Size() > objstore.MinPartBytes {
		return w.putParts(ctx, key, content, previous, saved)
	}
	marks := w.mark(metadataOfSave(saved), newWriteID())
	c := Write{Key: key, Previous: previous, Size: content.Size(), Metadata: marks}
	return w.create(ctx, c, func(ctx context.Context) (objstore.Info, error) {
		return w.put(AsTransfer(ctx), c, content)
	})
}

func (w *Writer) put(ctx context.Context, c Write, content io.ReaderAt) (objstore.Info, error) {
	info, err := w.bucket.Put(ctx, c, content)
	if err == nil {
		w.cfg.Stats.Bytes.Add(c.Size)
	}
	return info, err
}

// MakeDir implements [objstore.Writer] with an empty marker object.
func (w *Writer) MakeDir(ctx context.Context, dir string) error {
	return w.MakeDirAt(ctx, dir, time.Now())
}

// MakeDirAt implements [objstore.DirDater]. If the directory's marker object exists, MakeDirAt may leave it and its
// time unchanged. Every node of a job creates the same directory, and GCS can replace an object only once per second.
func (w *Writer) MakeDirAt(ctx context.Context, dir string, made time.Time) error {
	c := Write{Key: dir, MayReplace: true, User: map[string]string{MadeMark: formatTime(made)}}
	return w.putText(ctx, c, "")
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }

// Load implements [objstore.Register].
func (w *Writer) Load(ctx context.Context, key, known string, limit int64) (data []byte, version string, err error) {
	err = w.bucket.CheckKey(key)
	if err == nil {
		data, version, err = w.bucket.Load(ctx, key, known, limit)
	}
	if err != nil {
		return nil, "", w.fail(objstore.OpGet, key, err)
	}
	return data, version, nil
}

// Swap implements [objstore.Register]. It does not queue behind uploads. The error wraps
// [errors.ErrUnsupported] if the server does not enforce the condition.
func (w *Writer) Swap(ctx context.Context, key string, data []byte, previous string) (string, error) {
	return w.swap(ctx, Write{Key: key, Previous: previous, Atomic: true}, data)
}

func (w *Writer) swap(ctx context.Context, c Write, data []byte) (version string, err error) {
	c.Size = int64(len(data))
	err = w.change(ctx, c.Key, func(ctx context.Context) error {
		info, err := w.put(ctx, c, bytes.NewReader(data))
		if err == nil && w.bucket.Describe != nil {
			info, err = w.bucket.Describe(info, nil)
		}
		version = info.ETag
		return asConflict(err)
	})
	return version, err
}
