package writer

import (
	"context"
	"maps"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

const (
	// FileTimeMark is the user metadata key of [objstore.Info.FileTime], in RFC 3339 format.
	FileTimeMark = "shardwelltime"
	openedMark   = "shardwellopened" // see [objstore.Saved]
)

// FileTime decodes the value of a [FileTimeMark].
func FileTime(mark string) int64 {
	t := objstore.ParseTime(mark)
	if t.IsZero() {
		return 0
	}
	return t.UnixNano()
}

// metadataOfCopy returns the metadata of src with its file's time.
func metadataOfCopy(src Object) Metadata {
	m := src.Metadata
	if m.User[FileTimeMark] == "" && !src.ModTime.IsZero() {
		m.User = map[string]string{FileTimeMark: formatTime(src.ModTime)}
		maps.Copy(m.User, src.User)
	}
	return m
}

// metadataOfSave returns the metadata that ctx gives a new object.
func metadataOfSave(ctx context.Context) Metadata {
	saved := objstore.SavedWith(ctx)
	user := make(map[string]string)
	if !saved.Opened.IsZero() {
		user[openedMark] = saved.OpenedText()
	}
	if saved.FileTime != 0 {
		user[FileTimeMark] = formatTime(time.Unix(0, saved.FileTime))
	}
	return Metadata{User: user}
}

// OpenedAt implements [objstore.Namespace].
func (w *Writer) OpenedAt(ctx context.Context, key string) (time.Time, error) {
	current, err := w.bucket.Stat(ctx, key)
	return objstore.ParseTime(current.User[openedMark]), w.fail(objstore.OpHead, key, err)
}

// SetMode implements [objstore.Namespace]. An object has no mode.
func (w *Writer) SetMode(context.Context, string, uint32, uint32) error { return nil }

// timeResolution is the step to which origins round modification times down.
const timeResolution = time.Second
