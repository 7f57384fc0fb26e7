package writer

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/base/reword"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// defaultParts lets one upload reach about 2.5 GB/s.
	defaultParts = 32
	// partsPerCore is the number of streams of 80 MB/s that a core can read and encrypt.
	partsPerCore = 8
	// CleanupTimeout is the time limit for deleting an upload's parts. It is long enough to delete [objstore.MaxParts]
	// parts at 2,000 requests per second.
	CleanupTimeout = 5 * time.Second
)

// ParallelParts returns how many parts of one upload should be in flight.
func (c Config) ParallelParts() int {
	return max(defaultParts, min(c.MaxParts, partsPerCore*runtime.GOMAXPROCS(0)))
}

// ParallelParts implements [objstore.PartWriter].
func (w *Writer) ParallelParts() int { return w.cfg.ParallelParts() }

// AsTransfer returns a context for requests that transfer content. They get a lower priority, so that they leave slots
// for lookups, journal updates and blocked readers.
func AsTransfer(ctx context.Context) context.Context {
	return objstore.WithTicket(ctx, objstore.NewTicket(chunk.Readahead))
}

// An uploadToken is the decoded form of the token of an [objstore.Uploader].
type uploadToken struct {
	Upload
	Size  int64
	Marks map[string]string
}

func (t uploadToken) String() string {
	text, _ := json.Marshal(t) // cannot fail
	return string(text)
}

// randomText matches the results of [rand.Text].
var randomText = regexp.MustCompile(`^[A-Z2-7]{26,64}$`)

var errMalformedToken = fmt.Errorf("%w: malformed upload token", objstore.ErrInvalid)

// parseToken decodes a token for key. It may come from a peer, so it must not name any other objects than
// the parts of an upload in a directory above key.
func (w *Writer) parseToken(key, text string) (t uploadToken, err error) {
	if json.Unmarshal([]byte(text), &t) != nil || t.ID == "" || !strings.HasPrefix(key, t.TempDir) {
		return t, errMalformedToken
	}
	malformed := func(name string) bool { return !randomText.MatchString(name) }
	if w.bucket.Begin == nil && (malformed(t.ID) || slices.ContainsFunc(t.Parts, malformed)) {
		return t, errMalformedToken
	}
	t.Key = key
	return t, nil
}

// Begin implements [objstore.PartWriter].
func (w *Writer) Begin(ctx context.Context, key, tempDir string, saved objstore.Saved) (token string, err error) {
	if w.bucket.Begin == nil {
		upload := Upload{TempDir: tempDir, ID: rand.Text()}
		return uploadToken{Upload: upload, Marks: metadataOfSave(saved).User}.String(), nil
	}
	c := Write{Key: key, Metadata: w.mark(metadataOfSave(saved), newWriteID())}
	err = w.change(ctx, key, func(ctx context.Context) error {
		id, err := w.bucket.Begin(ctx, c)
		if err == nil {
			token = uploadToken{ID: id, Marks: c.User}.String()
		}
		return err
	})
	return token, err
}

// PutPart implements [objstore.PartWriter].
func (w *Writer) PutPart(ctx context.Context, key, token string, p objstore.Part, content io.ReaderAt) (string, error) {
	var tag string
	err := w.change(AsTransfer(ctx), key, func(ctx context.Context) error {
		t, err := w.parseToken(key, token)
		if err == nil {
			tag, err = w.bucket.PutPart(ctx, t.Upload, p.Number, Content{content, p.Offset, p.Size})
		}
		return err
	})
	if err != nil {
		return "", err
	}
	w.cfg.Stats.Bytes.Add(p.Size)
	return tag, nil
}

// Seal implements [objstore.PartWriter].
func (w *Writer) Seal(token string, tags []string, size int64) (string, error) {
	var t uploadToken
	if json.Unmarshal([]byte(token), &t) != nil {
		return "", errMalformedToken
	}
	t.Parts = tags
	t.Size = size
	if w.bucket.Begin == nil {
		t.Marks = w.mark(Metadata{User: t.Marks}, newWriteID()).User
	}
	return t.String(), nil
}

// Prepare implements [objstore.Uploader].
func (w *Writer) Prepare(ctx context.Context, u objstore.Upload) (string, error) {
	token, err := w.Begin(ctx, u.Key, u.TempDir, u.Saved)
	if err != nil {
		return "", err
	}
	tags, err := SendParts(ctx, u.Size, w.ParallelParts(), func(ctx context.Context, p objstore.Part) (string, error) {
		tag, err := w.PutPart(ctx, u.Key, token, p, u.Open())
		if err == nil && u.Progress != nil {
			u.Progress(p.Size)
		}
		return tag, err
	})
	if err != nil {
		w.cleanUp(ctx, u.Key, token)
		return "", err
	}
	return w.Seal(token, tags, u.Size)
}

// SendParts calls send for each part of an object with size bytes, up to limit at a time, and returns their tags.
// It stops at the first error.
func SendParts(
	ctx context.Context, size int64, limit int, send func(context.Context, objstore.Part) (string, error),
) ([]string, error) {
	var parts []objstore.Part
	partBytes := objstore.PartBytes(size)
	for off := int64(0); off < size; off += partBytes {
		parts = append(parts, objstore.Part{Number: len(parts) + 1, Offset: off, Size: min(partBytes, size-off)})
	}
	tags := make([]string, len(parts))
	err := forEach(ctx, parts, limit, func(ctx context.Context, p objstore.Part) (err error) {
		tags[p.Number-1], err = send(ctx, p)
		return err
	})
	return tags, err
}

// ErrSpoiled marks an [objstore.ErrInvalid] that says that an upload can never be completed, although a new upload of
// the same content may be. For example, the upload has expired, or its key has been written since it began.
var ErrSpoiled = errors.New("the upload cannot be completed")

// Restarting calls upload, which must send all parts and complete them. After [ErrSpoiled], it does so once more.
func Restarting(upload func() (objstore.Info, error)) (objstore.Info, error) {
	info, err := upload()
	if errors.Is(err, ErrSpoiled) {
		return upload()
	}
	return info, err
}

func (w *Writer) putParts(
	ctx context.Context, key string, content *io.SectionReader, previous string, saved objstore.Saved,
) (objstore.Info, error) {
	return Restarting(func() (objstore.Info, error) { return w.putPartsOnce(ctx, key, content, previous, saved) })
}

func (w *Writer) putPartsOnce(
	ctx context.Context, key string, content *io.SectionReader, previous string, saved objstore.Saved,
) (objstore.Info, error) {
	token, err := w.Prepare(ctx, objstore.Upload{
		Key: key, Size: content.Size(), TempDir: key[:strings.LastIndex(key, "/")+1], Saved: saved,
		Open: func() io.ReaderAt { return content },
	})
	if err != nil {
		return objstore.Info{}, err
	}
	info, err := w.Complete(ctx, key, token, previous)
	if err != nil {
		w.cleanUp(ctx, key, token)
	}
	return info, err
}

// Complete implements [objstore.Uploader]. If the origin refuses the upload although key has the version previous, the
// error is [ErrSpoiled].
func (w *Writer) Complete(ctx context.Context, key, token, previous string) (objstore.Info, error) {
	t, err := w.parseToken(key, token)
	if err == nil && (len(t.Parts) == 0 || t.Marks[WriteIDMark] == "") {
		err = fmt.Errorf("%w: the upload is not sealed", objstore.ErrInvalid)
	}
	if err != nil {
		return objstore.Info{}, w.fail(objstore.OpWrite, key, err)
	}
	c := Write{Key: key, Previous: previous, Size: t.Size, User: t.Marks}
	info, err := w.create(ctx, c, func(ctx context.Context) (objstore.Info, error) {
		if w.bucket.Begin == nil {
			if err := w.checkCondition(ctx, c); err != nil {
				return objstore.Info{}, err
			}
		}
		return w.bucket.Commit(ctx, c, t.Upload)
	})
	if err == nil && w.bucket.Begin == nil {
		w.cleanUp(ctx, key, token)
	}
	if isRejection(err) && !errors.Is(err, objstore.ErrNoVerdict) {
		err = w.explainRefusal(ctx, c, err)
	}
	return info, err
}

// explainRefusal tells a conflict from a spoiled upload. The status of a refused completion does not: S3 can answer a
// conflict with 404 or 409, and GCS answers the loss of a part like that of the object.
func (w *Writer) explainRefusal(ctx context.Context, c Write, refusal error) error {
	current, err := w.bucket.Stat(ctx, c.Key)
	switch {
	case err != nil && !errors.Is(err, objstore.ErrNotExist):
		return w.fail(objstore.OpHead, c.Key, err)
	case sameETag(current.ETag, c.Previous):
		return reword.Error(errors.Join(objstore.ErrInvalid, ErrSpoiled), refusal.Error())
	case errors.Is(refusal, objstore.ErrMaybeStored):
		return reword.Error(errors.Join(objstore.ErrChanged, objstore.ErrMaybeStored), refusal.Error())
	}
	return reword.Error(objstore.ErrChanged, refusal.Error())
}

// cleanUp frees the parts of an upload, even if ctx is done.
func (w *Writer) cleanUp(ctx context.Context, key, token string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), CleanupTimeout)
	defer cancel()
	_ = w.Abort(ctx, key, token) // AbortUploads tries again
}

// Abort implements [objstore.Uploader].
func (w *Writer) Abort(ctx context.Context, key, token string) error {
	t, err := w.parseToken(key, token)
	if err == nil {
		err = w.bucket.Discard(ctx, t.Upload, time.Time{})
	}
	return w.fail(objstore.OpWrite, key, err)
}

// AbortUploads implements [objstore.Writer].
func (w *Writer) AbortUploads(ctx context.Context, dir string, before time.Time) error {
	return w.fail(objstore.OpWrite, dir, w.bucket.Discard(ctx, Upload{TempDir: dir}, before))
}
