package objects

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/readonly/tarindex"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/origin"
)

// List calls yield for each object and directory that starts with req.URI, one level deep. If
// req.Members is set and the URI names a tar archive, it lists the archive's members instead. It
// stops at the first error of authentication, the origin or yield. Origin errors match the
// sentinels of [objstore].
func (s *Service) List(ctx context.Context, req ListRequest, yield func(Entry) error) error {
	r, err := s.authenticate(ctx, req.URI, req.Options, req.Credentials, req.RefuseStale)
	if err != nil {
		return err
	}
	p := r.principal
	defer p.Close()
	l := lister{
		uri: r.uri, bucket: p.Bucket(), pool: s.Origins, yield: yield,
		head:  r.authorize,
		index: Tars(s.Tars, s.Cache, p, budget.Admin).Index,
		page: func(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
			page, _, err := r.metadata.List(ctx, r.query(), req)
			return page, err
		},
	}
	return l.list(ctx, r.key, req.Members)
}

// ListOrigin is like [Service.List] but needs no node. It queries the origin of cfg directly. Its
// errors are of the same kinds.
func ListOrigin(
	ctx context.Context, cfg config.Config, req ListRequest, yield func(Entry) error,
) error {
	u, err := config.ParseURI(req.URI)
	if err != nil {
		return err
	}
	if dir := u.Dir; dir != "" { // any directory is allowed: the process has the user's own rights
		if st, err := os.Stat(dir); req.Members && isTar(dir) && err == nil && st.Mode().IsRegular() {
			dir = filepath.Dir(dir)
		}
		cfg.OriginDirs = append(cfg.OriginDirs, dir)
	}
	bucket, prefix, err := auth.Locate(cfg, u)
	if err != nil {
		return err
	}
	pool, err := origin.New(auth.PoolConfig(cfg, nil))
	if err != nil {
		return err
	}
	defer pool.Close()
	p, err := auth.New(cfg, pool, nil).Authenticate(ctx, cfg, auth.Credentials{}, bucket)
	if err != nil {
		return err
	}
	defer p.Close()
	bucket = p.Bucket()
	store, err := pool.Open(ctx, bucket, chunk.Access{Identity: chunk.NodeIdentity})
	if err != nil {
		return err
	}
	l := lister{
		uri: u, bucket: bucket, pool: pool, yield: yield,
		head: store.Head, page: store.List, index: originTars{store}.Index,
	}
	return l.list(ctx, prefix, req.Members)
}

// A lister produces one listing, from the cache or from the origin.
type lister struct {
	uri    config.URI
	bucket objstore.Bucket
	pool   *origin.Pool
	yield  func(Entry) error

	head  func(ctx context.Context, key string) (objstore.Info, error)
	page  func(context.Context, objstore.ListRequest) (objstore.Page, error)
	index func(context.Context, chunk.Object) (*tarindex.Index, error)
}

func (l *lister) list(ctx context.Context, prefix string, members bool) error {
	if members && isTar(prefix) {
		info, err := l.head(ctx, prefix)
		if err == nil {
			return l.listMembers(ctx, l.bucket.Object(info))
		}
		if !errors.Is(err, objstore.ErrNotExist) {
			return withURI(l.uri, err)
		}
	}
	if l.uri.Dir != "" && prefix != "" {
		prefix += "/"
	}
	return l.listPrefix(ctx, prefix)
}

func (l *lister) listPrefix(ctx context.Context, prefix string) error {
	parent, _ := path.Split(prefix)
	found := false
	for req := (objstore.ListRequest{Prefix: prefix, Delimiter: "/"}); ; {
		var page objstore.Page
		err := l.pool.FailFast(ctx, l.bucket, func(ctx context.Context) (err error) {
			page, err = l.page(ctx, req)
			return err
		})
		if err != nil {
			return withURI(l.uri, err)
		}
		found = found || len(page.Prefixes)+len(page.Objects) > 0
		for _, p := range page.Prefixes {
			if err := l.yield(Entry{Name: strings.TrimPrefix(p, parent)}); err != nil {
				return err
			}
		}
		for _, info := range page.Objects {
			if info.Key == parent {
				continue // the marker of the directory itself
			}
			if err := l.yield(entry(strings.TrimPrefix(info.Key, parent), info)); err != nil {
				return err
			}
		}
		req.Token = page.Next
		if req.Token == "" {
			break
		}
	}
	if !found && prefix != "" {
		return fmt.Errorf("%s: %w: nothing begins with %q", l.uri, objstore.ErrNotExist, path.Base(prefix))
	}
	return nil
}

func entry(name string, info objstore.Info) Entry {
	return Entry{Name: name, Size: info.Size, ModTime: info.ModTime, ETag: chunk.ParseVersion(info.ETag).ETag}
}

// isTar reports whether key has the extension of a tar archive, compressed or not.
func isTar(key string) bool {
	_, compressed := tarindex.CompressedName(path.Base(key))
	return !strings.HasSuffix(key, "/") && (compressed || tarindex.TarName(path.Base(key)))
}

func (l *lister) listMembers(ctx context.Context, obj chunk.Object) error {
	if format, ok := tarindex.CompressedName(path.Base(obj.Key)); ok {
		return fmt.Errorf("members of %s: %s: %w", l.uri, format, tarindex.ErrCompressed)
	}
	index, err := l.index(ctx, obj)
	if err != nil {
		return withURI(l.uri, err)
	}
	for name, e := range index.All() {
		if e.Dir {
			name += "/"
		}
		if err := l.yield(Entry{Name: name, Size: e.Size, ModTime: e.ModTime}); err != nil {
			return err
		}
	}
	count, skipped := index.Omitted()
	for _, s := range skipped {
		if err := l.yield(Entry{Name: s.Name, SkipReason: s.Reason}); err != nil {
			return err
		}
	}
	if more := count - int64(len(skipped)); more > 0 {
		if err := l.yield(
			Entry{Name: fmt.Sprintf("%d more", more), SkipReason: "for similar reasons"},
		); err != nil {
			return err
		}
	}
	if index.Damage() != "" {
		return fmt.Errorf("%s: damaged, not all members can be listed: %s", l.uri, index.Damage())
	}
	return nil
}
