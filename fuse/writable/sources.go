package writable

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

const (
	// minWrittenPassthroughBytes is the size from which a file that this mount has written is taken
	// for a checkpoint. A smaller one may be a log or a database, whose readers must see later writes.
	minWrittenPassthroughBytes = 16 << 20
	// maxReplaced bounds table.replaced. An entry matters between an open and its retry.
	maxReplaced = 1024
	// lookupsBeforeListing is the number of consecutive first lookups of files in one directory that
	// suggest a restore.
	lookupsBeforeListing = 3
	// maxSiblings is the size of an S3 page.
	maxSiblings = 1000
	// siblingsValidity spreads the cost of a listing over many files, even large ones.
	siblingsValidity = time.Minute
)

// A Source identifies the stored object from which a file's content can be read.
type Source struct {
	Key    string        // the key of the file
	Object objstore.Info // the object to read; its key may differ from Key
	// Detachable is set if the kernel may read the file with passthrough. A program that reads the file in this way
	// does not see later changes to it.
	Detachable bool

	version version
}

// MayChangeInPlace reports whether a file is of a kind that programs change while others read it: an SQLite database,
// or text that is small enough for a log. Its readers must not use passthrough.
func MayChangeInPlace(content io.ReaderAt, size int64) bool {
	start := make([]byte, 512)
	n, _ := content.ReadAt(start, 0) // after an error, the file counts as text
	start = start[:n]
	isText := strings.HasPrefix(http.DetectContentType(start), "text/")
	return bytes.HasPrefix(start, []byte("SQLite format 3\x00")) || (isText && size < minWrittenPassthroughBytes)
}

// sources tells the read path, which is shared with read-only mounts, which object holds the content of each file.
type sources struct {
	*core
	siblings *siblings
}

// SourceOf returns the object that holds the content of file id. The result is valid until the file changes. SourceOf
// returns false if there is no such object, for example because the file is being written.
func (ss sources) SourceOf(ctx context.Context, id uint64) (Source, bool) {
	n := ss.nodes.get(id)
	s := ss.nodes.state(n)
	if n == nil || s.changing() || s.isLost() || !s.version.isObject() {
		return Source{}, false
	}
	objects, err := ss.cfg.writeBehind().Locate(ctx, s.info())
	if err != nil || len(objects) == 0 {
		return Source{}, false
	}
	detachable := !ss.mayBeFollowed(s) && !ss.nodes.replaced.Contains(s.key)
	return Source{
		Key:        s.key,
		Object:     objects[0],
		Detachable: detachable && n.writeHandles() == 0,
		version:    s.version,
	}, true
}

// mayBeFollowed reports whether a reader may wait for a file to grow. The small files of a checkpoint or a dataset have
// known names or numbers.
func (ss sources) mayBeFollowed(s state) bool {
	isSingle := ss.mayBeLog(s.key) && !strings.ContainsAny(path.Base(s.key), "0123456789")
	return ss.hasLazyName(s.key) || (s.Size < minWrittenPassthroughBytes && (s.Written || isSingle))
}

func (n *node) writeHandles() (count int) {
	n.readerMu.Lock()
	defer n.readerMu.Unlock()
	for handle := range n.handles {
		if handle&writeHandle != 0 {
			count++
		}
	}
	return count
}

// IsCurrent reports whether source, an earlier result of SourceOf, still holds the current content of file id.
func (ss sources) IsCurrent(id uint64, source Source) bool {
	s := ss.nodes.state(ss.nodes.get(id))
	sameObject := source.version.exists() && s.version == source.version && s.key == source.Key
	return sameObject && s.content == contentStored && !s.isUnlinked()
}

// Replace detaches a node from its name, so that the next lookup creates a new node. The old node keeps its content.
// The new one is not [Source.Detachable] until it has been stored.
func (ss sources) Replace(id uint64) {
	n := ss.nodes.get(id)
	if n == nil {
		return
	}
	ss.nodes.update(n, func(s *state) {
		if s.isAttached() {
			ss.nodes.replaced.Add(s.key, *s)
		}
		detach(s)
	})
}

// inherit copies to s the attributes that the origin does not store, from the node that s replaces.
func (t *table) inherit(s *state) {
	old, ok := t.replaced.Peek(s.key)
	if ok && !s.isDir() && t.cfg.sameVersion(old.version.tag(), s.version.tag()) {
		s.Mode = old.Mode
		s.Creator = old.Creator
		s.ModTime = old.ModTime
		s.StoredAt = old.StoredAt
	}
}

// Predict returns the object from which the file at key will probably be read, so that it can be prefetched. It first
// checks the known nodes and the cached listing. If they have no answer and query is true, it asks the origin. The
// error is [objstore.ErrNotExist] if there is no stored file.
func (ss sources) Predict(ctx context.Context, key string, query bool) (objstore.Info, error) {
	s := ss.nodes.state(ss.nodes.find(key))
	info := s.info()
	if s.ID == 0 {
		var known bool
		info, known = ss.siblings.get(key)
		if !known && query {
			ss.siblings.load(ctx, ss.origin, key)
			info, known = ss.siblings.get(key)
		}
		if !known && query {
			info, _, _ = ss.cfg.Metadata.Head(ctx, ss.origin.query(), key) // an error leaves no version
		}
	}
	if info.ETag == "" || s.isDir() || s.changing() {
		return objstore.Info{}, fmt.Errorf("predict %q: %w", key, objstore.ErrNotExist)
	}
	objects, err := ss.cfg.writeBehind().Locate(ctx, info)
	if len(objects) == 0 {
		return objstore.Info{}, cmp.Or(err, objstore.ErrNotExist)
	}
	return objects[0], nil
}

// siblings holds the first page of the directory that is being restored. It is only a hint: it lets
// a lookup start with a HEAD alone, and names the versions to prefetch.
type siblings struct {
	mu       sync.Mutex
	dir      string
	found    int // consecutive first lookups of files in dir
	listedAt time.Time
	files    map[string]objstore.Info // by key
	complete bool
}

// enter forgets the previous directory if key is in another. It requires s.mu.
func (s *siblings) enter(key string) (dir string) {
	dir, _ = path.Split(key)
	if dir != s.dir {
		s.dir = dir
		s.found = 0
		s.listedAt = time.Time{}
		s.files = nil
	}
	return dir
}

// get returns the listed version of key, which is zero for a missing file, and whether that is known.
func (s *siblings) get(key string) (info objstore.Info, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	dir, _ := path.Split(key)
	if dir != s.dir || s.files == nil || time.Since(s.listedAt) > siblingsValidity {
		return objstore.Info{}, false
	}
	info, listed := s.files[key]
	return info, listed || s.complete
}

// noteFound records the first lookup of a file, and reports whether its directory is worth listing.
func (s *siblings) noteFound(key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.enter(key)
	s.found++
	return s.found >= lookupsBeforeListing
}

// load lists the directory of key, unless it has recently tried.
func (s *siblings) load(ctx context.Context, o origin, key string) {
	s.mu.Lock()
	dir := s.enter(key)
	if time.Since(s.listedAt) <= siblingsValidity {
		s.mu.Unlock()
		return
	}
	s.listedAt = time.Now()
	s.files = nil
	s.mu.Unlock()
	page, _, err := o.Metadata.List(ctx, o.query(), objstore.ListRequest{Prefix: dir, Delimiter: "/"})
	if err != nil {
		return
	}
	files := make(map[string]objstore.Info)
	for _, info := range page.Objects[:min(len(page.Objects), maxSiblings)] {
		files[info.Key] = info
	}
	for _, prefix := range page.Prefixes { // a directory hides a file
		delete(files, strings.TrimSuffix(prefix, "/"))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dir == dir {
		s.files = files
		s.complete = page.Next == "" && len(page.Objects) <= maxSiblings
	}
}
