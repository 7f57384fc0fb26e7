package objects

import (
	"context"
	"fmt"
	"path"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// List calls yield for each object and directory that starts with req.URI, one level deep unless req.Deep is set.
// It stops at the first error from authentication, the origin or yield. Origin errors match the sentinels of
// [objstore].
func (s *Service) List(ctx context.Context, req ListRequest, yield func(Entry) error) error {
	r, err := s.authenticate(ctx, req.URI, req.Options, req.Credentials, req.RefuseStale)
	if err != nil {
		return err
	}
	defer r.principal.Close()
	prefix := r.key
	if r.uri.Dir != "" && prefix != "" {
		prefix += "/"
	}
	parent, _ := path.Split(prefix)
	found := false
	q := r.query()
	q.KeepsDirs = req.Deep
	list := func(ctx context.Context, next objstore.ListRequest) (page objstore.Page, err error) {
		err = s.Origins.FailFast(ctx, r.principal.Bucket(), func(ctx context.Context) (err error) {
			page, err = s.listPage(ctx, r.metadata, q, next)
			return err
		})
		return page, err
	}
	pages := objstore.Pages(ctx, list, objstore.ListRequest{Prefix: prefix, Delimiter: "/"})
	if b := r.principal.Bucket(); req.Deep && b.IsObjectStore() && !b.IsHub() {
		whole, err := list(ctx, objstore.ListRequest{Prefix: prefix})
		// After an error, the directory's own listing may still be allowed by the policy, or be cached.
		if err == nil && whole.Next == "" {
			pages = func(yield func(objstore.Page, error) bool) { yield(whole, nil) }
		}
	}
	for page, err := range pages {
		if err != nil {
			return withURI(r.uri, err)
		}
		for _, key := range page.Skipped { // reading one fails with the reason
			page.Objects = append(page.Objects, objstore.Info{Key: key})
		}
		found = found || len(page.Prefixes)+len(page.Objects) > 0
		for _, p := range page.Prefixes {
			if err := yield(Entry{Name: strings.TrimPrefix(p, parent)}); err != nil {
				return err
			}
		}
		for _, info := range page.Objects {
			if info.Key == parent {
				continue // the marker of the directory itself
			}
			if err := yield(entry(strings.TrimPrefix(info.Key, parent), info)); err != nil {
				return err
			}
		}
	}
	if !found && prefix != "" {
		return fmt.Errorf("%s: %w: nothing begins with %q", r.uri, objstore.ErrNotExist, path.Base(prefix))
	}
	return nil
}

// listPage returns one page of a listing. It does not accept a cached page with a version that has been replaced since,
// because the caller may rely on that version without reading it.
func (s *Service) listPage(
	ctx context.Context, m objstore.Metadata, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, error) {
	page, age, err := m.List(ctx, q, req)
	if err != nil {
		return page, err
	}
	listedAt := time.Now().Add(-age)
	changedAt := listedAt
	for _, info := range page.Objects {
		if at := s.ReplacedAt(q.Bucket.Object(info)); at.After(changedAt) {
			changedAt = at
		}
	}
	if changedAt.After(listedAt) {
		q.MaxAge = min(q.MaxAge, time.Since(changedAt))
		page, _, err = m.List(ctx, q, req)
	}
	return page, err
}

func entry(name string, info objstore.Info) Entry {
	etag := chunk.ParseVersion(info.ETag).ETag
	return Entry{
		Name: name, Size: info.Size, ModTime: info.ModTime, ETag: etag, Version: info.ETag, LinkTarget: info.LinkTarget,
	}
}
