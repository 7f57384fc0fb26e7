package meta

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
)

const (
	// fallbackToken prefixes page tokens that come from a manifest and mean nothing to the origin.
	fallbackToken = "\x00manifest:"
	// maxIndexes limits the cached listings that are kept in searchable form.
	maxIndexes = 64
)

// A fallback derives responses without the origin. Its sources are the expired
// response to the same request, complete cached listings, and pinned manifests.
type fallback struct {
	store  *store
	pinned func(context.Context, objstore.Bucket) []*manifest.Reader
	log    *slog.Logger

	mu      sync.Mutex // serializes indexing
	indexes *lru.Cache[request, listingIndex]
}

// A listingIndex is a cached listing converted to a manifest.
type listingIndex struct {
	first   *response        // the first page at the time of conversion
	reader  *manifest.Reader // nil if the listing was incomplete
	missing request          // the page at which an incomplete listing ended
}

func newFallback(s *store, cfg Config) *fallback {
	indexes, _ := lru.New[request, listingIndex](maxIndexes) // fails only for a size below 1
	return &fallback{store: s, pinned: cfg.Pinned, log: cfg.Logger, indexes: indexes}
}

func (f *fallback) reset() { f.indexes.Purge() }

// find returns the newest response to r that can be derived, or nil.
func (f *fallback) find(ctx context.Context, r request) (best *response) {
	exact := f.store.get(r)
	if exact != nil && exact.denied != nil {
		return nil // an outage must not undo a denial
	}
	sources := f.listings(ctx, r)
	if f.pinned != nil && r.identity == chunk.NodeIdentity {
		sources = append(sources, f.pinned(ctx, r.bucket)...)
	}
	for _, m := range sources {
		if best != nil && !m.Header.Created.After(best.fetched) {
			continue
		}
		resp, err := derive(ctx, m, r)
		if err != nil {
			f.log.Warn("cannot read manifest", "bucket", r.bucket.Name, "manifest", m.ID, "error", err)
		}
		best = cmp.Or(resp, best)
	}
	// The pages after an expired page may not be cached, so a listing prefers manifests.
	if exact != nil && (best == nil || (!r.list || r.isProbe()) && exact.fetched.After(best.fetched)) {
		return exact
	}
	return best
}

// isProbe reports whether r only tests whether any key has a prefix.
func (q request) isProbe() bool { return q.list && q.req.Limit == 1 && q.req.Token == "" }

// derive returns the response to r according to m, or nil if m cannot tell.
// Outside the prefixes that m lists completely, it can only show that keys exist.
func derive(ctx context.Context, m *manifest.Reader, r request) (*response, error) {
	complete := slices.ContainsFunc(m.Header.Prefixes, func(p string) bool { return strings.HasPrefix(r.name, p) })
	resp := &response{request: r, fetched: m.Header.Created}
	if !r.list {
		info, err := m.Head(ctx, r.name)
		resp.info, resp.missing = info, errors.Is(err, objstore.ErrNotExist)
		switch {
		case err != nil && !resp.missing:
			return nil, err
		case resp.missing && complete, info.ETag != "":
			return resp, nil
		}
		return nil, nil
	}
	req := r.req
	token, ours := strings.CutPrefix(req.Token, fallbackToken)
	if req.Token = token; token != "" && !ours || !complete && !r.isProbe() {
		return nil, nil
	}
	page, err := m.List(ctx, req)
	if err != nil || !complete && len(page.Objects)+len(page.Prefixes) == 0 {
		return nil, err
	}
	if page.Next != "" {
		page.Next = fallbackToken + page.Next
	}
	resp.page = encodePage(page)
	return resp, nil
}

// listings returns the complete cached listings that determine the response to r.
func (f *fallback) listings(ctx context.Context, r request) (all []*manifest.Reader) {
	add := func(prefix, delimiter string) {
		req := objstore.ListRequest{Prefix: prefix, Delimiter: delimiter}
		if m := f.index(ctx, request{bucket: r.bucket, identity: r.identity, name: prefix, list: true, req: req}); m != nil {
			all = append(all, m)
		}
	}
	for end := range len(r.name) + 1 {
		if end > 0 && r.name[end-1] != '/' {
			continue
		}
		dir, rest := r.name[:end], r.name[end:]
		add(dir, "")
		// A delimited listing shows only one level, and whether subdirectories exist.
		if r.isProbe() {
			rest = strings.TrimSuffix(rest, "/")
		}
		if !strings.Contains(rest, "/") && (!r.list || r.isProbe() || r.req.Delimiter == "/") {
			add(dir, "/")
		}
	}
	return all
}

// index returns the listing that starts with request r, or nil unless all its pages are cached.
func (f *fallback) index(ctx context.Context, r request) *manifest.Reader {
	first := f.store.get(r)
	if first == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if x, ok := f.indexes.Get(r); ok && x.first == first && (x.reader != nil || f.store.get(x.missing) == nil) {
		return x.reader
	}
	var buf bytes.Buffer
	header := manifest.Header{Origin: r.bucket.Origin, Bucket: r.bucket.Name, Prefixes: []string{r.name}, Created: first.fetched}
	next := r
	if err := manifest.Write(&buf, header, manifest.Sort(ctx, f.entries(&next), manifest.Scratch{})); err != nil {
		if errors.Is(err, errIncomplete) {
			f.indexes.Add(r, listingIndex{first: first, missing: next})
		}
		return nil
	}
	m, err := manifest.Open(ctx, manifest.FromReaderAt(bytes.NewReader(buf.Bytes())), int64(buf.Len()))
	if err != nil {
		return nil
	}
	f.indexes.Add(r, listingIndex{first: first, reader: m})
	return m
}

var errIncomplete = errors.New("listing is not completely cached")

// entries returns the objects of a cached listing, with a marker for each subdirectory. It advances
// r from page to page.
func (f *fallback) entries(r *request) manifest.Entries {
	return func(yield func(objstore.Info, error) bool) {
		for seen := make(map[string]bool); !seen[r.req.Token]; {
			seen[r.req.Token] = true
			resp := f.store.get(*r)
			if resp == nil || resp.denied != nil {
				break
			}
			page, err := decodePage(resp.page)
			if err != nil {
				break
			}
			for _, prefix := range page.Prefixes {
				page.Objects = append(page.Objects, objstore.Info{Key: prefix})
			}
			for _, info := range page.Objects {
				if !yield(info, nil) {
					return
				}
			}
			if r.req.Token = page.Next; page.Next == "" {
				return
			}
		}
		yield(objstore.Info{}, errIncomplete)
	}
}
