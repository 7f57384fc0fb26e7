package cloud

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"strings"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/internal/flat"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// The names of the marks in an object's metadata; see [flat.Object]. Azure allows no hyphen in them, and
// some proxies drop headers with an underscore.
const (
	writeIDMark  = "shardwellwrite"
	positionMark = "shardwellposition"
	madeMark     = "shardwellmade" // the time of a directory, or the one given to [Writer.At]
)

// A Writer implements [objstore.Publisher] with conditional requests. It streams content, so its memory
// use does not depend on the object size.
type Writer struct {
	WriterConfig
	store    *Store
	position string // value of positionMark, or ""
	made     string // value of madeMark if there is a position
}

// WriterConfig configures a [Writer]. Only Budget and MaxParts are optional.
type WriterConfig struct {
	Gate     objstore.Gate
	Timeout  time.Duration // for the response to one request, which may wait for a copy
	Stats    *objstore.WriteStats
	Budget   *budget.Budget // for Load
	MaxParts int            // of one upload in flight, if the cores allow
}

var (
	_ objstore.Publisher  = (*Writer)(nil)
	_ objstore.PartWriter = (*Writer)(nil)
	_ objstore.TreeLister = (*Writer)(nil)
	_ objstore.DirDater   = (*Writer)(nil)
)

// Writer returns a writer for the bucket of s.
func (s *Store) Writer(cfg WriterConfig) *Writer {
	cfg.Gate = countingGate{cfg.Gate, cfg.Stats}
	return &Writer{WriterConfig: cfg, store: s}
}

// A countingGate counts the retries of a gate.
type countingGate struct {
	objstore.Gate
	stats *objstore.WriteStats
}

func (g countingGate) Do(ctx context.Context, key string, attempt func() error) error {
	isRetry := false
	return g.Gate.Do(ctx, key, func() error {
		if isRetry {
			g.stats.Retries.Add(1)
		}
		isRetry = true
		return attempt()
	})
}

// change calls send, which modifies key, and completes its error.
func (w *Writer) change(ctx context.Context, key string, send func(context.Context) error) error {
	err := w.store.checkName(key, objstore.ErrInvalid)
	if err == nil {
		err = send(objstore.WithStallTimeout(ctx, w.Timeout))
	}
	return w.store.fail(objstore.OpWrite, key, err)
}

func (w *Writer) stat(ctx context.Context, key string) (Object, error) {
	return Send(ctx, w.Gate, key, func() (Object, error) { return w.store.stat(ctx, key) })
}

// mark returns a copy of m with the marks of a write.
func (w *Writer) mark(m Metadata, writeID string) Metadata {
	user := make(map[string]string)
	maps.Copy(user, m.User)
	user[writeIDMark] = writeID
	delete(user, positionMark)
	if w.position != "" {
		user[positionMark] = w.position
		user[madeMark] = w.made
	}
	m.User = user
	return m
}

// create calls send, which makes the write c, and returns the new version. A retry after a lost response
// fails its own condition, so create then looks for the ID of the write.
func (w *Writer) create(
	ctx context.Context, c Write, send func(context.Context) (objstore.Info, error),
) (info objstore.Info, err error) {
	err = w.change(ctx, c.Key, func(ctx context.Context) error {
		created, err := send(ctx)
		if err == nil {
			info, err = complete(created, c.User)
			return err
		}
		if !errors.Is(err, objstore.ErrChanged) && !errors.Is(err, objstore.ErrNotExist) {
			return err
		}
		current, err := w.stat(ctx, c.Key)
		if err != nil && !errors.Is(err, objstore.ErrNotExist) {
			return err
		}
		if current.User[writeIDMark] != c.User[writeIDMark] {
			return objstore.ErrChanged
		}
		info = current.Info
		return nil
	})
	return info, err
}

// checkCondition returns [objstore.ErrChanged] if c cannot succeed. A write of many requests would find
// that out only with the last.
func (w *Writer) checkCondition(ctx context.Context, c Write) error {
	current, err := w.stat(ctx, c.Key)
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
	ctx context.Context, key string, content *io.SectionReader, previous string,
) (objstore.Info, error) {
	if content.Size() > objstore.MinPartBytes {
		return w.putParts(ctx, key, content, previous)
	}
	c := Write{Key: key, Previous: previous, Size: content.Size(), Metadata: w.mark(Metadata{}, flat.NewWriteID())}
	return w.create(flat.AsTransfer(ctx), c, func(ctx context.Context) (objstore.Info, error) {
		return w.put(ctx, c, content)
	})
}

func (w *Writer) put(ctx context.Context, c Write, content io.ReaderAt) (objstore.Info, error) {
	info, err := w.store.bucket.Put(ctx, w.Gate, c, content)
	if err == nil {
		w.Stats.Bytes.Add(c.Size)
	}
	return info, err
}

// Delete implements [objstore.Writer].
func (w *Writer) Delete(ctx context.Context, key, version string) error {
	return w.change(ctx, key, func(ctx context.Context) error {
		err := w.store.bucket.Delete(ctx, w.Gate, key, version)
		if errors.Is(err, objstore.ErrChanged) { // a missing object can also fail the condition
			_, statErr := w.stat(ctx, key)
			err = cmp.Or(statErr, err)
		}
		if errors.Is(err, objstore.ErrNotExist) {
			return nil
		}
		return err
	})
}

// MakeDir implements [objstore.Writer] with an empty marker object.
func (w *Writer) MakeDir(ctx context.Context, dir string) error {
	return w.MakeDirAt(ctx, dir, time.Now())
}

// MakeDirAt implements [objstore.DirDater]. It keeps an existing marker, because every node of a job
// makes the same directory and GCS replaces an object only once per second.
func (w *Writer) MakeDirAt(ctx context.Context, dir string, made time.Time) error {
	c := Write{Key: dir, Metadata: Metadata{User: map[string]string{madeMark: formatTime(made)}}}
	return w.change(ctx, dir, func(ctx context.Context) error {
		_, err := w.put(ctx, c, strings.NewReader(""))
		if errors.Is(err, objstore.ErrChanged) {
			return nil
		}
		return err
	})
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }

// RemoveDir implements [objstore.Writer].
func (w *Writer) RemoveDir(ctx context.Context, dir string) error { return w.Delete(ctx, dir, "") }

// Load implements [objstore.Register].
func (w *Writer) Load(ctx context.Context, key, known string, limit int64) (data []byte, version string, err error) {
	if err := w.store.checkName(key, objstore.ErrInvalid); err != nil {
		return nil, "", w.store.fail(objstore.OpGet, key, err)
	}
	err = w.Gate.Do(ctx, key, func() error {
		res, err := w.store.bucket.Download(ctx, Read{Key: key, Known: known})
		if err != nil {
			return err
		}
		defer res.Body.Close()
		data, version = nil, res.Version
		switch {
		case known != "" && (res.StatusCode == http.StatusNotModified || version == known):
			version = known
			return nil
		case res.StatusCode != http.StatusOK || version == "":
			return ErrNotFromStore
		}
		data, err = objstore.ReadAll(ctx, w.Budget, objstore.Paced(ctx, res.Body, w.Gate), res.ContentLength, limit)
		return httpio.Transient(ctx, err)
	})
	if err != nil {
		return nil, "", w.store.fail(objstore.OpGet, key, err)
	}
	return data, version, nil
}

// Swap implements [objstore.Register]. It does not queue behind uploads.
func (w *Writer) Swap(ctx context.Context, key string, data []byte, previous string) (version string, err error) {
	err = w.change(ctx, key, func(ctx context.Context) error {
		info, err := w.put(ctx, Write{Key: key, Previous: previous, Size: int64(len(data))}, bytes.NewReader(data))
		if errors.Is(err, objstore.ErrNotExist) {
			return objstore.ErrChanged
		}
		if err == nil {
			info, err = complete(info, nil)
		}
		version = info.ETag
		return err
	})
	return version, err
}
