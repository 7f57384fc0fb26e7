package writeback

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// infoOf returns the object that exists after op. Its ETag is empty if there is none.
func infoOf(op *journal.Op) objstore.Info {
	if op.Removes() {
		return objstore.Info{Key: op.Key}
	}
	return objstore.Info{Key: op.Key, Size: op.Size, ETag: op.Version(), ModTime: time.Unix(0, op.Time)}
}

// stat returns the version of key in s or, if s has none, at the origin. The journal must be read
// first, because an operation leaves it only after it has reached the origin.
func (c *Client) stat(ctx context.Context, s *journal.State, key string) (objstore.Info, error) {
	if op := s.Last(key); op != nil {
		return infoOf(op), nil
	}
	return c.link.head(ctx, key)
}

// Head implements [objstore.Metadata].
func (c *Client) Head(ctx context.Context, _ objstore.Query, key string) (info objstore.Info, _ time.Duration, err error) {
	s, err := c.link.log.Read(ctx)
	if err == nil {
		info, err = c.stat(ctx, s, key)
	}
	if err == nil && journal.IsPending(info.ETag) && c.link.Bucket.IsShared() {
		_, err = c.link.head(ctx, key) // reading the journal does not imply permission for the key
	}
	if err == nil && info.ETag == "" {
		err = fmt.Errorf("head %q: %w", key, objstore.ErrNotExist)
	}
	info.ETag = c.Resolve(info.ETag) // also makes the volume follow the version
	return info, 0, err
}

// pendingUnder returns the last pending operation for each key with the given prefix.
func pendingUnder(s *journal.State, prefix string) map[string]*journal.Op {
	ops, pending := make(map[string]*journal.Op), s.Pending()
	for i := range pending {
		if strings.HasPrefix(pending[i].Key, prefix) {
			ops[pending[i].Key] = &pending[i]
		}
	}
	return ops
}

// List implements [objstore.Metadata] for the delimiter "/". The first page includes all pending
// entries, so it can exceed the limit, and an entry can appear twice.
func (c *Client) List(ctx context.Context, _ objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	s, err := c.link.log.Read(ctx)
	if err != nil {
		return objstore.Page{}, 0, err
	}
	page, err := c.list(ctx, s, req)
	return page, 0, err
}

func (c *Client) list(ctx context.Context, s *journal.State, req objstore.ListRequest) (objstore.Page, error) {
	ops := pendingUnder(s, req.Prefix)
	if req.Token != "" && len(ops) > 0 {
		req.Limit = 0 // skip deleted entries quickly
	}
	page, err := c.link.list(ctx, req)
	if err != nil {
		return page, err
	}
	removed := func(key string) bool { return ops[key] != nil && ops[key].Removes() }
	page.Prefixes = slices.DeleteFunc(page.Prefixes, removed)
	page.Objects = slices.DeleteFunc(page.Objects, func(info objstore.Info) bool { return removed(info.Key) })
	for key, op := range ops {
		switch name, _, nested := strings.Cut(key[len(req.Prefix):], "/"); {
		case op.Removes() || req.Token != "":
		case nested:
			page.Prefixes = append(page.Prefixes, req.Prefix+name+"/")
		default:
			page.Objects = append(page.Objects, infoOf(op))
		}
	}
	slices.SortFunc(page.Objects, func(a, b objstore.Info) int { return strings.Compare(a.Key, b.Key) })
	return page, nil
}

// Resolve returns the tag that a version has now. It changes once, when the version is uploaded.
func (c *Client) Resolve(version string) string { return c.volume.resolve(version) }

// errStale is an [objstore.ErrChanged] that implies that a change has not entered the journal.
var errStale = fmt.Errorf("%w", objstore.ErrChanged)

// expect returns the current object at key, or errStale if that is not the version.
func (c *Client) expect(ctx context.Context, s *journal.State, key, version string) (objstore.Info, error) {
	current, err := c.stat(ctx, s, key)
	if err != nil || version == current.ETag || sameVersion(c.Resolve(version), c.Resolve(current.ETag)) {
		return current, err
	}
	// After a restart, this node may not know what became of a version. Its content tells.
	id, want, _ := journal.ParseVersion(c.Resolve(version))
	if want != "" && s.Find(id) == nil && current.ETag != "" && !journal.IsPending(current.ETag) {
		if sum, err := c.link.sum(ctx, current); err != nil || sum == want {
			return current, err
		}
	}
	return current, fmt.Errorf("%q: %w", key, errStale)
}

// Locate returns the objects from which the cache may be able to read a version, best first. If
// they all fail, the version may have moved, and Locate may return others.
func (c *Client) Locate(ctx context.Context, info objstore.Info) ([]objstore.Info, error) {
	sources, err := c.locate(ctx, info)
	if err != nil || !c.volume.forged.Load() {
		return sources, err
	}
	// A forged journal can name any cached version under the prefix, so the origin must allow each.
	sources = slices.DeleteFunc(sources, func(s objstore.Info) bool {
		if s.Key != c.link.Prefix+objstore.JournalName { // not a blob
			err = c.link.authorize(ctx, s)
			return err != nil
		}
		return false
	})
	if len(sources) == 0 {
		return nil, err
	}
	return sources, nil
}

func (c *Client) locate(ctx context.Context, info objstore.Info) (sources []objstore.Info, err error) {
	s, _ := c.volume.current()
	if journal.IsPending(c.Resolve(info.ETag)) {
		if s, err = c.link.log.Read(ctx); err != nil {
			return nil, err
		}
	}
	var uncached []objstore.Info // results of renames that the cache still knows by their old names
	for i, op := range slices.Backward(s.Ops) {
		if op.Key != info.Key || op.Version() != info.ETag && op.Result != info.ETag {
			continue
		}
		// The holders keep an uploaded blob until the cache has the object.
		position := s.First + uint64(i)
		if op.Blob.ID != "" && (op.Result == "" || !c.volume.hasSettled(ctx, op.Blob.Holders[0], position, false)) {
			sources = append(sources, blobInfo(c.link.Prefix, &op))
		}
		switch result := (objstore.Info{Key: op.Key, ETag: op.Result, Size: op.Size}); {
		case op.Result == "" && op.Kind != journal.Copy:
			return append(sources, uncached...), nil
		case op.Result == "":
		case op.Kind == journal.Copy && !c.volume.hasSettled(ctx, op.Node, position, true):
			uncached = append(uncached, result)
		default:
			return slices.Concat(sources, []objstore.Info{result}, uncached), nil
		}
		info = source(&op)
	}
	if info.ETag = c.Resolve(info.ETag); journal.IsPending(info.ETag) {
		info, err = c.expect(ctx, s, info.Key, info.ETag)
	}
	return slices.Concat(sources, []objstore.Info{info}, uncached), err
}

const blobTagPrefix = "blob,"

// blobInfo names the blob of op as a version of the journal object. The cache can then broadcast
// it like any object, and only a reader of the journal can name it.
func blobInfo(prefix string, op *journal.Op) objstore.Info {
	b := op.Blob
	return objstore.Info{Key: prefix + objstore.JournalName, Size: op.Size,
		ETag: fmt.Sprintf("%s%d,%s,%s,%s", blobTagPrefix, op.Size, b.ID, b.Holders[0], b.Holders[1])}
}

// WithBlobs extends origins with the objects that [Client.Locate] returns.
func (s *Service) WithBlobs(origins objstore.Origins) objstore.Origins {
	return blobOrigins{origins, s}
}

type blobOrigins struct {
	origins objstore.Origins
	service *Service
}

func (o blobOrigins) Open(ctx context.Context, b objstore.Bucket, a chunk.Access) (objstore.Store, error) {
	store, err := o.origins.Open(ctx, b, a)
	if err != nil {
		return nil, err
	}
	return blobStore{store, o.service, b}, nil
}

type blobStore struct {
	objstore.Store
	service *Service
	bucket  objstore.Bucket
}

func (s blobStore) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	prefix, isJournal := strings.CutSuffix(key, objstore.JournalName)
	tag, isBlob := strings.CutPrefix(etag, blobTagPrefix)
	if !isJournal || !isBlob {
		return s.Store.Get(ctx, key, etag, off, n)
	}
	fields := strings.Split(tag, ",")
	size, err := strconv.ParseInt(fields[0], 10, 64)
	if err != nil || len(fields) != 4 {
		return nil, fmt.Errorf("get %q: %w", key, objstore.ErrInvalid)
	}
	content := s.service.blobs.Reader(ctx, volumeID(s.bucket, prefix), fields[1], size, [2]string(fields[2:]))
	return io.NopCloser(blobBody{ctx, io.NewSectionReader(content, off, n)}), nil
}

// A blobBody makes failures permanent, so that the reader locates the version again.
type blobBody struct {
	ctx context.Context
	io.Reader
}

func (b blobBody) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	if err != nil && err != io.EOF {
		err = cmp.Or(b.ctx.Err(), fmt.Errorf("%w: %s", objstore.ErrChanged, err.Error()))
	}
	return n, err
}
