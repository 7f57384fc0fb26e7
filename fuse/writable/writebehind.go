package writable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Extended attributes through which an unprivileged process controls the upload.
const (
	// ProgressXattr is the extended attribute that holds a [Progress] in JSON. As a side effect, reading it makes the
	// mount store its log files.
	//
	// To ignore changes that are made later, take the End field of a result and read ProgressXattr + "." + End from
	// then on. Reading that attribute does not store the log files.
	ProgressXattr = "user.shardwell.upload"
	// DiscardXattr triggers [WriteBehind.Discard] when a process sets it on the root directory.
	DiscardXattr = "user.shardwell.discard"
)

// ErrPendingChange accompanies an [objstore.ErrChanged] of a [WriteBehind] backend if the name to be overwritten has a
// change that awaits upload. The name can have the expected version again afterwards, because an ETag is usually a hash
// of the content.
var ErrPendingChange = errors.New("another change awaits upload")

// Progress describes the changes that have been acknowledged but have not yet reached the origin. It covers the changes
// made on all nodes.
type Progress struct {
	End     uint64 `json:"end"` // position after the last change, or 0 if unknown
	Changes int    `json:"changes"`
	Bytes   int64  `json:"bytes"`
	Error   string `json:"error,omitempty"` // why the upload is stuck
	// Fatal, if not empty, describes a failure that waiting will not fix. Either the mount can no longer store or track
	// changes, and Fatal says why and what to do, or some files were not saved. Unsaved files are reported only when no
	// other changes are pending. If Fatal is set, Changes is 1.
	Fatal string `json:"fatal,omitempty"`
	// Archive is the URI of the mount's archive, if any. Progress then describes the changes not yet in the archive.
	Archive string `json:"archive,omitempty"`
}

// WriteBehind is implemented by a [Backend] that acknowledges changes before they reach their final destination, which
// is the origin or the mount's archive.
type WriteBehind interface {
	// Resolve returns the current ETag of a version. A version has a provisional ETag until it is uploaded, and then
	// gets the origin's.
	Resolve(version string) string
	// Locate returns the objects from which a version may currently be readable, best first.
	Locate(context.Context, objstore.Info) ([]objstore.Info, error)
	// Progress describes the pending changes. If end is not 0, it must be the End of an earlier result, and changes
	// made after that result are ignored.
	Progress(ctx context.Context, end uint64) (Progress, error)
	// Flush waits until the deletions that an [Unlinker] has acknowledged are as durable as other changes.
	Flush(context.Context) error
	// CheckWritable returns the reason why a new file could not be stored now, or nil. It does not block.
	CheckWritable() error
	// Discard unblocks a stuck upload by dropping the changes that keep failing. It returns EBUSY if no change is
	// failing.
	Discard(context.Context) error
}

// An Unlinker is a namespace that has a faster way to delete many files in a row.
type Unlinker interface {
	// Unlink deletes the given version of an object. Unlike [objstore.Namespace.Delete], it may return before the
	// deletion is durable, if the same process has just deleted many others. process is its ID, or 0 if unknown.
	Unlink(ctx context.Context, object objstore.Info, process uint32) error
}

// Immediate is a WriteBehind that never has pending changes. It stands in for a [Backend] that acknowledges a change
// only once the origin has it.
var Immediate WriteBehind = immediate{}

type immediate struct{}

func (immediate) Resolve(version string) string                      { return version }
func (immediate) Progress(context.Context, uint64) (Progress, error) { return Progress{}, nil }
func (immediate) Flush(context.Context) error                        { return nil }
func (immediate) CheckWritable() error                               { return nil }
func (immediate) Discard(context.Context) error                      { return syscall.EBUSY }

func (immediate) Locate(_ context.Context, info objstore.Info) ([]objstore.Info, error) {
	return []objstore.Info{info}, nil
}

func (c *Config) writeBehind() WriteBehind {
	if d, ok := c.Backend.(WriteBehind); ok {
		return d
	}
	return Immediate
}

// sameVersion reports whether two tags name one version as far as writers are concerned.
func (c *Config) sameVersion(a, b string) bool {
	d := c.writeBehind()
	return c.sameTag(a, b) || c.sameTag(d.Resolve(a), b) || c.sameTag(d.Resolve(b), a)
}

// hasVersion reports whether a tag names the version of a file; see sameVersion.
func (c *Config) hasVersion(s state, tag string) bool { return c.sameVersion(s.version.tag(), tag) }

// sameTag compares two tags without their change times; see [objstore.Traits.ChangeTimes].
func (c *Config) sameTag(a, b string) bool {
	return a == b || (chunk.WithoutTime(a) == chunk.WithoutTime(b) && c.Bucket.Traits().ChangeTimes)
}

// isRestamped reports whether e, which may be nil, differs from a file without writers only in its change time. The
// content may then be new.
func (c *Config) isRestamped(s state, e *entry) bool {
	if e == nil || e.ETag == s.version.tag() || s.changing() {
		return false
	}
	known := c.writeBehind().Resolve(s.version.tag())
	return known != e.ETag && c.sameTag(known, e.ETag)
}

// holderPatience is how long a read waits for the nodes that hold a version until its upload. It outlasts their
// restart.
const holderPatience = 30 * time.Second

// readStored reads the stored version, and follows it when an upload moves it.
func (f file) readStored(
	ctx context.Context, off int64, n int, alloc func(int) ([]byte, error),
) (data []byte, err error) {
	buffer := sync.OnceValues(func() ([]byte, error) { return alloc(n) })
	var failed []objstore.Info
	start := time.Now()
	for rounds := 0; ; {
		reader, source, openErr := f.openReader(ctx, failed)
		if reader != nil {
			data, err = reader.Read(ctx, off, n, func(int) ([]byte, error) { return buffer() })
			failed = append(failed, source)
			if err == nil || ctx.Err() != nil {
				return data, err
			}
			continue
		}
		if !errors.Is(openErr, errHoldersFailed) || time.Since(start) > holderPatience {
			return nil, cmp.Or(err, openErr, objstore.ErrChanged)
		}
		if err := backoff.Sleep(ctx, closePause(min(rounds, 2))); err != nil {
			return nil, err
		}
		failed = nil
		rounds++
	}
}

// errHoldersFailed means that a version awaits upload, and that no node has served it.
var errHoldersFailed = fmt.Errorf("%w", objstore.ErrChanged)

func isHeldByPeers(source objstore.Info) bool { return path.Base(source.Key) == objstore.JournalName }

// openReader returns a reader of a source that has not failed, or nil if there is none.
func (f file) openReader(ctx context.Context, failed []objstore.Info) (Reader, objstore.Info, error) {
	f.readerMu.Lock()
	source, reader := f.source, f.readers[f.source]
	f.readerMu.Unlock()
	if reader != nil && !slices.Contains(failed, source) {
		return reader, source, nil
	}
	info := f.current().info()
	if info.ETag == joinedTag {
		return nil, source, objstore.ErrChanged
	}
	sources, err := f.fs.cfg.writeBehind().Locate(ctx, info)
	i := slices.IndexFunc(sources, func(s objstore.Info) bool { return !slices.Contains(failed, s) })
	if err == nil && i < 0 && slices.ContainsFunc(sources, isHeldByPeers) {
		err = errHoldersFailed
	}
	if err != nil || i < 0 {
		return nil, source, err
	}
	f.readerMu.Lock()
	defer f.readerMu.Unlock()
	f.source = sources[i]
	if f.readers[f.source] == nil {
		reader, err = f.fs.cfg.Open(info.Key, f.source)
		if err != nil {
			return nil, source, err
		}
		if f.readers == nil {
			f.readers = make(map[objstore.Info]Reader)
		}
		f.readers[f.source] = reader
	}
	return f.readers[f.source], f.source, nil
}
