package writeback

import (
	"cmp"
	"context"
	"errors"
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
	return objstore.Info{
		Key: op.Key, Size: op.Size, ETag: op.Version(), ModTime: time.Unix(0, op.Time), LinkTarget: op.LinkTarget,
		FileTime: savedOf(op).FileTime,
	}
}

// about returns the query that [Client.stat] and [Client.expect] need for the given versions.
func (c *Client) about(versions ...objstore.Info) journal.Query {
	var q journal.Query
	for _, info := range versions {
		q.Keys = append(q.Keys, info.Key)
		id, _, isPending := journal.ParseVersion(c.Resolve(info.ETag))
		if isPending {
			q.IDs = append(q.IDs, id)
		}
	}
	return q
}

// viewToRead returns a view for a lookup. It is empty if the journal is unusable, because programs
// take a failed lookup to mean that their checkpoint does not exist.
func (c *Client) viewToRead(ctx context.Context, q journal.Query) (*journal.View, error) {
	v, err := c.link.view(ctx, q)
	if err == nil && v.Generation != c.generation { // it may come from a lease that is older than the mount
		v, err = c.link.freshView(ctx, q)
	}
	if errors.Is(err, journal.ErrUnusable) {
		c.warnings.Do(func() { c.worker.service.cfg.Logger.Error("showing only uploaded files", "error", err) })
		return new(journal.View), nil
	}
	return v, err
}

// stat returns the version of key in v or, if v has none, at the origin. The journal must be read
// first, because an operation leaves it only after it has reached the origin.
func (c *Client) stat(ctx context.Context, v *journal.View, key string) (objstore.Info, error) {
	op := v.LastPending(key)
	if op != nil {
		return infoOf(op), nil
	}
	return c.link.head(ctx, key)
}

// Head implements [objstore.Metadata].
func (c *Client) Head(ctx context.Context, _ objstore.Query, key string) (objstore.Info, time.Duration, error) {
	v, err := c.viewOfKey(ctx, key)
	if err != nil {
		return objstore.Info{}, 0, err
	}
	fresh := objstore.Query{Bucket: c.link.Bucket}
	op := v.LastPending(key)
	if op == nil {
		return c.metadata.Head(ctx, fresh, key)
	}
	if op.Removes() {
		return objstore.Info{}, 0, fmt.Errorf("head %q: %w", key, objstore.ErrNotExist)
	}
	if c.link.Bucket.IsShared() { // reading the journal does not imply permission for the key
		_, _, err := c.metadata.Head(ctx, fresh, key)
		if err != nil && !errors.Is(err, objstore.ErrNotExist) {
			return objstore.Info{}, 0, err
		}
	}
	info := infoOf(op)
	info.ETag = c.Resolve(info.ETag) // also makes the worker follow the version
	if mode := savedOf(op).Mode; mode != 0 && !c.link.Bucket.IsObjectStore() {
		info.Withheld = objstore.Withheld(mode)
	}
	return info, 0, nil
}

// restartToken continues a listing whose first page had only some of the pending entries.
const restartToken = "\x00restart"

// List implements [objstore.Metadata] for the delimiter "/". It merges the pending changes into the origin's listing.
// All pending entries arrive in one page, so that page can exceed req.Limit. An entry can appear twice in a listing.
//
// If req.Limit is set, the first page has only a few of the pending entries, and the second page has all of them. This
// makes it cheap to test whether a large directory exists.
func (c *Client) List(
	ctx context.Context, _ objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	stored := objstore.ListWith(c.metadata, objstore.Query{Bucket: c.link.Bucket, ShowArriving: true})
	page, err := objstore.HideArriving(c.link.Bucket, c.listAll, stored)(ctx, req)
	return page, 0, err
}

// listAll is like List, but includes the directories that are arriving. The journal completes a rename at once, so its
// entries must be applied before that is decided.
func (c *Client) listAll(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	q := journal.Query{Dir: req.Prefix, Scope: journal.AllEntries}
	if req.Token == "" && req.Limit > 0 {
		q.Scope = journal.FirstEntries
	}
	v, err := c.viewOfDir(ctx, q, dirOf(req.Prefix))
	if err != nil {
		return objstore.Page{}, err
	}
	if req.Token != "" && len(v.Entries) > 0 {
		req.Limit = 0 // skip deleted entries quickly
	}
	if req.Token == restartToken {
		req.Token = ""
	}
	stored, _, err := c.metadata.List(ctx, objstore.Query{Bucket: c.link.Bucket, ShowArriving: true}, req)
	if err != nil {
		return objstore.Page{}, err
	}
	return overlayPage(v, req, stored), nil
}

// overlayPage applies v to the origin's response to req.
func overlayPage(v *journal.View, req objstore.ListRequest, stored objstore.Page) objstore.Page {
	ops := v.PendingUnder(req.Prefix)
	isFirst := req.Token == ""
	page := objstore.Page{Next: stored.Next, Clock: stored.Clock, Skipped: stored.Skipped}
	if v.LastKey != "" {
		page.Next = restartToken
	}
	mayExist := func(key string) bool {
		return (v.LastKey == "" || key <= v.LastKey) && (ops[key] == nil || !ops[key].Removes())
	}
	for _, dir := range stored.Prefixes {
		file := ops[strings.TrimSuffix(dir, "/")] // MinIO lists a file as a directory while it deletes it
		if mayExist(dir) && (file == nil || file.Kind != journal.Delete) {
			page.Prefixes = append(page.Prefixes, dir)
		}
	}
	for _, info := range stored.Objects {
		switch {
		case !mayExist(info.Key):
		case ops[info.Key] == nil:
			page.Objects = append(page.Objects, info)
		case !isFirst:
			page.Objects = append(page.Objects, infoOf(ops[info.Key]))
		}
	}
	for key, op := range ops {
		name, _, nested := strings.Cut(key[len(req.Prefix):], "/")
		switch {
		case op.Removes() || !isFirst:
		case nested:
			page.Prefixes = append(page.Prefixes, req.Prefix+name+"/")
		default:
			page.Objects = append(page.Objects, infoOf(op))
		}
	}
	slices.SortFunc(page.Objects, func(a, b objstore.Info) int { return strings.Compare(a.Key, b.Key) })
	return page
}

// Resolve translates the temporary version tag of a file to the origin's tag, once the file has been uploaded. Until
// then, and for any other tag, it returns version unchanged.
func (c *Client) Resolve(version string) string { return c.worker.resolve(version) }

// errStale is an [objstore.ErrChanged] that implies that a change has not entered the journal.
var errStale = fmt.Errorf("%w", objstore.ErrChanged)

// expect returns the current object at key, and errStale if it is not the given version. v must answer the query that
// [Client.about] returns for that version.
func (c *Client) expect(ctx context.Context, v *journal.View, key, version string) (objstore.Info, error) {
	current, err := c.stat(ctx, v, key)
	if err != nil || version == current.ETag || sameVersion(c.Resolve(version), c.Resolve(current.ETag)) {
		return current, err
	}
	// After a restart, this node may not know the stored tag of a pending version. Compare the content instead.
	id, want, _ := journal.ParseVersion(c.Resolve(version))
	if want != "" && v.Find(id) == nil && current.ETag != "" && !journal.IsPending(current.ETag) {
		sum, err := c.link.sum(ctx, current)
		if err != nil || sum == want {
			return current, err
		}
	}
	return current, fmt.Errorf("%q: %w", key, errStale)
}

// Locate returns the places from which the content of info may be read, best first. Each is an object at the origin or
// a blob that awaits upload. The content moves as uploads proceed, so if all reads fail, call Locate again.
//
// A journal with an invalid signature could name objects that this mount must not read. Once it has seen such a
// journal, Locate checks each object with the origin and omits those that are refused. If nothing is left, it returns
// the origin's error.
func (c *Client) Locate(ctx context.Context, info objstore.Info) ([]objstore.Info, error) {
	sources, err := c.locate(ctx, info)
	if err != nil || !c.worker.forged.Load() {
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

// history returns the operations that may have produced a version.
func (c *Client) history(ctx context.Context, info objstore.Info) (*journal.View, error) {
	q := c.about(info)
	q.History = info.Key
	if len(q.IDs) > 0 {
		return c.viewToRead(ctx, q)
	}
	// For a stored version, the journal only tells whether a faster source exists.
	s, _ := c.worker.current()
	if s.First == s.End {
		return new(journal.View), nil
	}
	ctx, cancel := context.WithTimeout(ctx, settledTimeout)
	defer cancel()
	v, _ := c.link.view(ctx, q)
	return cmp.Or(v, new(journal.View)), nil
}

func (c *Client) locate(ctx context.Context, info objstore.Info) (sources []objstore.Info, err error) {
	v, err := c.history(ctx, info)
	if err != nil {
		return nil, err
	}
	var uncached []objstore.Info // results of renames that the cache still knows by their old names
	for _, op := range slices.Backward(v.Entries) {
		if op.Key != info.Key || (op.Version() != info.ETag && op.Result != info.ETag) {
			continue
		}
		// The holders keep an uploaded blob until the cache has the object.
		if op.Blob.ID != "" && (op.Result == "" || !c.worker.hasSettled(ctx, op.Blob.Holders[0], op.Position, false)) {
			sources = append(sources, blobInfo(c.link.Prefix, &op.Op))
		}
		result := objstore.Info{Key: op.Key, ETag: op.Result, Size: op.Size}
		switch {
		case op.Result == "" && op.Kind != journal.Copy:
			return append(sources, uncached...), nil
		case op.Result == "":
		case op.Kind == journal.Copy && !c.worker.hasSettled(ctx, op.Node, op.Position, true):
			uncached = append(uncached, result)
		default:
			return slices.Concat(sources, []objstore.Info{result}, uncached), nil
		}
		info = source(&op.Op)
	}
	info.ETag = c.Resolve(info.ETag)
	if journal.IsPending(info.ETag) {
		info, err = c.expect(ctx, v, info.Key, info.ETag)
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

// WithBlobs wraps origins so that its stores can also read blobs, which hold the content of files that await upload.
// [Client.Locate] returns such blobs as if they were objects at the origin.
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
	content := s.service.blobs.Reader(ctx, prefixID(s.bucket, prefix), fields[1], size, [2]string(fields[2:]))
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
