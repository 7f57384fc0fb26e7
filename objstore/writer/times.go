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

// metadataOfSave returns the metadata of a new object.
func metadataOfSave(saved objstore.Saved) Metadata {
	user := make(map[string]string)
	if !saved.Opened.IsZero() {
		user[openedMark] = saved.OpenedText()
	}
	if saved.FileTime != 0 {
		user[FileTimeMark] = formatTime(time.Unix(0, saved.FileTime))
	}
	return Metadata{User: user}
}

// SetFileTime implements [objstore.FileDater]. Metadata cannot be changed, so it replaces the object with a copy.
func (w *Writer) SetFileTime(ctx context.Context, version objstore.Info, fileTime int64) (objstore.Info, error) {
	src, err := w.statVersion(ctx, version)
	if err != nil {
		return objstore.Info{}, err
	}
	user := make(map[string]string)
	maps.Copy(user, src.User)
	user[FileTimeMark] = formatTime(time.Unix(0, fileTime))
	src.User = user
	return w.CopyObject(ctx, src, version.Key, version.ETag)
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
