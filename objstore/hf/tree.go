package hf

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const maxPageEntries = 1000

var (
	errMasked  = errors.New("the Hub has masked the hashes of the files")
	errEvicted = errors.New("too many large commits are being listed at once")
)

// A treePage is one response of the tree API, or the index of a commit, which joins all responses.
type treePage struct {
	entries []objstore.Info // sorted by key, without times; the key of a directory ends in a slash
	bytes   int             // memory of entries
	cursor  string          // of the next page; "" on the last
	modTime time.Time       // of the commit; only in an index
}

func compareKeys(a, b objstore.Info) int { return strings.Compare(a.Key, b.Key) }

// seek returns the sorted entries from key on.
func seek(entries []objstore.Info, key string) []objstore.Info {
	i, _ := slices.BinarySearchFunc(entries, objstore.Info{Key: key}, compareKeys)
	return entries[i:]
}

type treeEntry struct {
	Type, Path, OID string
	Size            int64
	LFS             struct{ OID string }
}

var (
	lfsHash  = regexp.MustCompile(`^[0-9a-f]{64}$`)
	nextLink = regexp.MustCompile(`<([^>]*)>\s*;\s*rel="?next`)
)

// newTreePage validates a tree response and its Link header. It keeps only the cursor of the link,
// because a mirror may pass on links to the Hub.
func newTreePage(entries []treeEntry, link string) (*treePage, error) {
	page := new(treePage)
	for _, e := range entries {
		etag := cmp.Or(e.LFS.OID, e.OID)
		switch {
		case !fs.ValidPath(e.Path) || len(e.Path) > chunk.MaxKeyBytes || e.Size < 0 || e.Size > chunk.MaxObjectBytes:
			return nil, errNotHub
		case e.Type == "directory":
			page.entries = append(page.entries, objstore.Info{Key: e.Path + "/"})
		case e.Type != "file":
		case strings.HasPrefix(etag, "*"): // masked
			return nil, errMasked
		case e.LFS.OID == "" && !objstore.IsCommitHash(etag), e.LFS.OID != "" && !lfsHash.MatchString(etag):
			return nil, errNotHub // the lengths differ, so that an LFS pointer cannot claim the ID of a blob
		default:
			page.entries = append(page.entries, objstore.Info{Key: e.Path, Size: e.Size, ETag: etag})
		}
	}
	for _, e := range page.entries {
		page.bytes += entryBytes + len(e.Key) + len(e.ETag)
	}
	slices.SortFunc(page.entries, compareKeys)
	if m := nextLink.FindStringSubmatch(link); m != nil {
		u, err := url.Parse(m[1])
		if err != nil || u.Query().Get("cursor") == "" {
			return nil, errNotHub
		}
		page.cursor = u.Query().Get("cursor")
	}
	return page, nil
}

// treeURL returns the URL of a page of the tree under dir, which is empty or ends in a slash.
func (s *Store) treeURL(dir string, recursive bool, cursor string) string {
	rawURL := fmt.Sprintf("%s?recursive=%t", s.apiURL(path.Join("tree", s.revision, escapePath(dir))), recursive)
	if cursor != "" {
		rawURL += "&cursor=" + url.QueryEscape(cursor)
	}
	return rawURL
}

func (s *Store) fetchPage(ctx context.Context, dir string, recursive bool, cursor string) (*treePage, error) {
	var entries []treeEntry
	header, err := s.getJSON(ctx, s.treeURL(dir, recursive, cursor), &entries)
	if err != nil {
		return nil, err
	}
	page, err := newTreePage(entries, strings.Join(header.Values("Link"), ","))
	switch {
	case errors.Is(err, errMasked):
		return nil, s.denial(gatedProblem)
	case err == nil && cursor != "" && page.cursor == cursor:
		return nil, errNotHub
	}
	return page, err
}

// index returns all entries of the commit. If they exceed the client's limit, the result has none, and
// its cursor is not empty. A load that fails keeps its pages, and the next call continues it.
func (s *Store) index(ctx context.Context) (*treePage, error) {
	if err := s.ready(ctx); err != nil {
		return nil, err
	}
	slot, err := s.client.listings.acquire(ctx, requestKey{s.digest, s.repo + "@" + s.revision})
	if err != nil {
		return nil, err
	}
	defer slot.unlock()
	if !slot.started {
		info, err := s.describe(ctx)
		if err != nil {
			return nil, err
		}
		slot.page.modTime = info.modTime()
		slot.started = true
	}
	for !slot.done {
		if err := s.extendIndex(ctx, slot); err != nil {
			return nil, err
		}
	}
	return &slot.page, nil
}

// extendIndex adds the next page to the index in a locked slot.
func (s *Store) extendIndex(ctx context.Context, slot *slot) error {
	index := &slot.page
	page, err := s.fetchPage(ctx, "", true, index.cursor)
	if err != nil {
		return err
	}
	index.entries = append(index.entries, page.entries...)
	index.bytes += max(page.bytes, slotBytes) // also ends a series of empty pages
	index.cursor = page.cursor
	switch {
	case index.cursor == "":
		slices.SortFunc(index.entries, compareKeys) // the Hub's order differs
		slot.done = true
	case index.bytes > s.client.maxTreeBytes:
		index.entries = nil
		index.bytes = 0
		slot.done = true
	}
	if !s.client.listings.charge(slot) && !slot.done {
		return errEvicted
	}
	return nil
}

// page returns a page of the tree under dir. It may include entries outside dir, and is empty if dir does
// not exist. The index serves every request, unless the commit is too large for one.
func (s *Store) page(ctx context.Context, index *treePage, dir string, recursive bool, cursor string) (
	*treePage, error) {
	if index.cursor == "" {
		return index, nil
	}
	if dir != "" {
		if _, found, err := s.find(ctx, index, dir); !found {
			return new(treePage), err
		}
	}
	slot, err := s.client.listings.acquire(ctx, requestKey{s.digest, s.treeURL(dir, recursive, cursor)})
	if err != nil {
		return nil, err
	}
	defer slot.unlock()
	if !slot.done {
		page, err := s.fetchPage(ctx, dir, recursive, cursor)
		if err != nil {
			return nil, err
		}
		slot.page = *page
		slot.done = true
		s.client.listings.charge(slot)
	}
	return &slot.page, nil
}

// find looks up a file, or a directory if key ends in a slash, in the listing of its parent.
func (s *Store) find(ctx context.Context, index *treePage, key string) (info objstore.Info, found bool, err error) {
	parent, _ := path.Split(strings.TrimSuffix(key, "/"))
	for cursor := ""; ; {
		page, err := s.page(ctx, index, parent, false, cursor)
		if err != nil {
			return info, false, err
		}
		if rest := seek(page.entries, key); len(rest) > 0 && rest[0].Key == key {
			return rest[0], true, nil
		}
		cursor = page.cursor
		if cursor == "" {
			return info, false, nil
		}
	}
}

// Head implements [objstore.Store].
func (s *Store) Head(ctx context.Context, key string) (objstore.Info, error) {
	if key == objstore.CommitKey {
		info, err := s.resolve(ctx)
		return info, s.fail("resolve", "", err)
	}
	index, err := s.index(ctx)
	if err != nil {
		return objstore.Info{}, s.fail("head", key, err)
	}
	info, found, err := s.find(ctx, index, key)
	if !found || info.ETag == "" {
		return objstore.Info{}, s.fail("head", key, cmp.Or(err, objstore.ErrNotExist))
	}
	info.ModTime = index.modTime
	return info, nil
}

// List implements [objstore.Store]. A page token has two parts, separated by NUL: the cursor of a page of the Hub's
// listing, and the last name that List has returned from that page.
func (s *Store) List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	if req.Delimiter != "" && req.Delimiter != "/" {
		return objstore.Page{}, s.fail("list", req.Prefix, objstore.ErrInvalid)
	}
	if req.Limit <= 0 || req.Limit > maxPageEntries {
		req.Limit = maxPageEntries
	}
	index, err := s.index(ctx)
	if err != nil {
		return objstore.Page{}, s.fail("list", req.Prefix, err)
	}
	var out objstore.Page
	dir, _ := path.Split(req.Prefix)
	cursor, after, _ := strings.Cut(req.Token, "\x00")
	for {
		page, err := s.page(ctx, index, dir, req.Delimiter == "", cursor)
		if err != nil {
			return objstore.Page{}, s.fail("list", req.Prefix, err)
		}
		last, full := appendEntries(&out, page.entries, req, after, index.modTime)
		if full {
			out.Next = cursor + "\x00" + last
			return out, nil
		}
		cursor, after = page.cursor, ""
		if cursor == "" {
			return out, nil
		}
	}
}

// appendEntries adds to out the names that match req and follow after. If they do not all fit, it
// returns true and the name after which to continue.
func appendEntries(out *objstore.Page, entries []objstore.Info, req objstore.ListRequest, after string,
	modTime time.Time) (last string, full bool) {
	last = after
	entries = seek(entries, max(req.Prefix, after))
	for len(entries) > 0 && strings.HasPrefix(entries[0].Key, req.Prefix) {
		e := entries[0]
		entries = entries[1:]
		child, _, isPrefix := strings.Cut(e.Key[len(req.Prefix):], "/")
		isPrefix = isPrefix && req.Delimiter != ""
		if isPrefix {
			e.Key = req.Prefix + child + "/"
			entries = seek(entries, req.Prefix+child+"0") // the byte after the slash
		}
		switch {
		case e.Key <= last || (!isPrefix && e.ETag == ""):
			continue
		case len(out.Objects)+len(out.Prefixes) == req.Limit:
			return last, true
		case isPrefix:
			out.Prefixes = append(out.Prefixes, e.Key)
		default:
			e.ModTime = modTime
			out.Objects = append(out.Objects, e)
		}
		last = e.Key
	}
	return last, false
}
