package hf

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const maxPageEntries = 1000

// A treePage is one immutable response of the tree API.
type treePage struct {
	entries []objstore.Info // sorted by key; the key of a directory ends in a slash
	cursor  string          // of the next page; "" on the last
}

// A pageSlot caches a page and coalesces concurrent requests for it.
type pageSlot struct {
	lock chan struct{} // a mutex whose wait can be canceled
	page *treePage
}

type treeEntry struct {
	Type, Path, OID string
	Size            int64
	LFS             struct{ OID string }
}

var (
	fileHash = regexp.MustCompile(`^[0-9a-f]{40,64}$`)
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
			return nil, hubError{
				objstore.ErrCredentials,
				"the repository is gated: set HF_TOKEN in the node's environment",
			}
		case !fileHash.MatchString(etag):
			return nil, errNotHub
		default:
			page.entries = append(page.entries, objstore.Info{Key: e.Path, Size: e.Size, ETag: etag})
		}
	}
	slices.SortFunc(page.entries, func(a, b objstore.Info) int { return strings.Compare(a.Key, b.Key) })
	if m := nextLink.FindStringSubmatch(link); m != nil {
		u, err := url.Parse(m[1])
		if err != nil || u.Query().Get("cursor") == "" {
			return nil, errNotHub
		}
		page.cursor = u.Query().Get("cursor")
	}
	return page, nil
}

// fetchPage returns a page of the tree under dir, which is empty or ends in a slash.
func (s *Store) fetchPage(ctx context.Context, dir string, recursive bool, cursor string) (*treePage, error) {
	rawURL := fmt.Sprintf("%s?recursive=%t", s.apiURL(path.Join("tree", s.revision, escapePath(dir))), recursive)
	if cursor != "" {
		rawURL += "&cursor=" + url.QueryEscape(cursor)
	}
	slot := &pageSlot{lock: make(chan struct{}, 1)}
	if cached, ok, _ := s.client.pages.PeekOrAdd(rawURL, slot); ok {
		slot = cached
		s.client.pages.Get(rawURL) // marks it as recently used
	}
	select {
	case slot.lock <- struct{}{}:
		defer func() { <-slot.lock }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if slot.page != nil {
		return slot.page, nil
	}
	var entries []treeEntry
	header, err := s.client.getJSON(ctx, rawURL, &entries)
	if err != nil {
		return nil, err
	}
	page, err := newTreePage(entries, strings.Join(header.Values("Link"), ","))
	if err != nil || cursor != "" && page.cursor == cursor {
		return nil, cmp.Or(err, errNotHub)
	}
	slot.page = page
	return page, nil
}

// page is like fetchPage, but may include entries outside dir, and is empty if dir does not exist.
// Most repositories fit in one page, which then serves every request.
func (s *Store) page(ctx context.Context, dir string, recursive bool, cursor string) (*treePage, error) {
	if err := s.ready(ctx); err != nil {
		return nil, err
	}
	if all, err := s.fetchPage(ctx, "", true, ""); err != nil || all.cursor == "" {
		return all, err
	}
	if dir != "" {
		if _, found, err := s.find(ctx, dir); !found {
			return new(treePage), err
		}
	}
	return s.fetchPage(ctx, dir, recursive, cursor)
}

// find looks up a file, or a directory if key ends in a slash, in the listing of its parent.
func (s *Store) find(ctx context.Context, key string) (info objstore.Info, found bool, err error) {
	parent, _ := path.Split(strings.TrimSuffix(key, "/"))
	for cursor := ""; ; {
		page, err := s.page(ctx, parent, false, cursor)
		if err != nil {
			return info, false, err
		}
		if i := slices.IndexFunc(page.entries, func(e objstore.Info) bool { return e.Key == key }); i >= 0 {
			return page.entries[i], true, nil
		}
		cursor = page.cursor
		if cursor == "" {
			return info, false, nil
		}
	}
}

// Head implements [objstore.Store]. The Hub reports no modification times.
func (s *Store) Head(ctx context.Context, key string) (objstore.Info, error) {
	if key == CommitKey {
		commit, err := s.resolve(ctx)
		return objstore.Info{Key: key, ETag: commit}, s.fail("resolve", "", err)
	}
	info, found, err := s.find(ctx, key)
	if !found || info.ETag == "" {
		return objstore.Info{}, s.fail("head", key, cmp.Or(err, objstore.ErrNotExist))
	}
	return info, nil
}

// List implements [objstore.Store]. A token holds the Hub's cursor and the last name returned from
// that page, separated by NUL.
func (s *Store) List(ctx context.Context, req objstore.ListRequest) (out objstore.Page, err error) {
	if req.Delimiter != "" && req.Delimiter != "/" {
		return out, s.fail("list", req.Prefix, objstore.ErrInvalid)
	}
	if req.Limit <= 0 || req.Limit > maxPageEntries {
		req.Limit = maxPageEntries
	}
	dir, _ := path.Split(req.Prefix)
	cursor, last, _ := strings.Cut(req.Token, "\x00")
	for {
		page, err := s.page(ctx, dir, req.Delimiter == "", cursor)
		if err != nil {
			return objstore.Page{}, s.fail("list", req.Prefix, err)
		}
		for _, e := range page.entries {
			rest, ok := strings.CutPrefix(e.Key, req.Prefix)
			child, _, isPrefix := strings.Cut(rest, "/")
			isPrefix = isPrefix && req.Delimiter != ""
			if isPrefix {
				e.Key = req.Prefix + child + "/"
			}
			switch {
			case !ok || e.Key <= last || !isPrefix && e.ETag == "":
				continue
			case len(out.Objects)+len(out.Prefixes) == req.Limit:
				out.Next = cursor + "\x00" + last
				return out, nil
			case isPrefix:
				out.Prefixes = append(out.Prefixes, e.Key)
			default:
				out.Objects = append(out.Objects, e)
			}
			last = e.Key
		}
		cursor, last = page.cursor, ""
		if cursor == "" {
			return out, nil
		}
	}
}
