package snapshot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/objstore/origin"
)

// readBytes is the size of a Client's manifest reads. It amortizes S3's latency when a whole
// manifest is scanned.
const readBytes = 8 << 20

var errOtherStore = &config.Error{
	What: "a snapshot is read with the credentials of its data, so both must be in the same object store",
	Do:   "store the snapshot there",
}

// A Client manages snapshots directly at the origin.
type Client struct {
	cfg       config.Config
	pool      *origin.Pool
	principal *auth.Principal // nil for the credentials of this process
}

// NewClient returns a client for the origins in cfg. The caller must close it. Its errors are those
// of [origin.New].
func NewClient(cfg config.Config) (*Client, error) {
	origins := auth.PoolConfig(cfg, nil)
	origins.StampsSince = func() time.Time { return time.Unix(0, 0) } // the nodes drop the stamps that they do not need
	pool, err := origin.New(origins)
	if err != nil {
		return nil, err
	}
	return &Client{cfg: cfg, pool: pool}, nil
}

// ClientFor returns a client that uses the credentials of p and a node's existing pool. The caller must not close it.
func ClientFor(cfg config.Config, pool *origin.Pool, p *auth.Principal) *Client {
	return &Client{cfg, pool, p}
}

func (c *Client) identity() chunk.Identity {
	if c.principal == nil {
		return chunk.NodeIdentity
	}
	return c.principal.Identity()
}

// locate is like [auth.Locate] in the scope of the client's identity.
func (c *Client) locate(u config.URI) (b objstore.Bucket, prefix string, err error) {
	b, prefix, err = auth.Locate(c.cfg, u)
	if c.principal != nil && c.principal.Bucket().IsObjectStore() && b.IsObjectStore() {
		if b.Scheme() != c.principal.Bucket().Scheme() {
			return b, "", errOtherStore
		}
		b.Origin = c.principal.Bucket().Origin
	}
	return b, prefix, err
}

// Close closes idle connections.
func (c *Client) Close() { c.pool.Close() }

func (c *Client) store(ctx context.Context, u config.URI) (objstore.Store, error) {
	b, _, err := c.locate(u)
	if err != nil {
		return nil, err
	}
	return c.pool.Open(ctx, b, chunk.Access{Identity: c.identity()})
}

// modify calls f with a writer for the bucket of u.
func (c *Client) modify(u config.URI, f func(objstore.Publisher) error) error {
	b, _, err := c.locate(u)
	if err != nil {
		return err
	}
	w, err := c.pool.Writer(b, c.identity())
	if err == nil {
		w, err = objstore.Encrypted(w, c.cfg.Encryption())
	}
	if err != nil {
		return err
	}
	return f(w)
}

// Open opens a snapshot and verifies its index. The error matches [manifest.ErrCorrupt] for a damaged snapshot. Open
// also fails if the snapshot cannot be read, or if its ID does not match ref.
func (c *Client) Open(ctx context.Context, ref config.SnapshotRef) (r *manifest.Reader, err error) {
	source, size, err := c.source(ctx, ref.URI)
	if err == nil {
		r, err = manifest.Open(ctx, source, size)
	}
	if err == nil {
		err = checkID(r, ref)
	}
	if err != nil {
		return nil, fmt.Errorf("snapshot %s: %w", ref.URI, err)
	}
	return r, nil
}

// Version returns the version tag of the object at u, or "" if the object does not exist. Any other error from
// [objstore.Store.Head] is returned.
func (c *Client) Version(ctx context.Context, u config.URI) (string, error) {
	store, err := c.store(ctx, u)
	if err != nil {
		return "", err
	}
	info, err := store.Head(ctx, u.Prefix)
	if errors.Is(err, objstore.ErrNotExist) {
		return "", nil
	}
	return info.ETag, err
}

func (c *Client) source(ctx context.Context, u config.URI) (manifest.Source, int64, error) {
	if u.Dir != "" {
		file := localFile{path: u.Dir}
		obj, err := file.stat()
		return file.read, obj.Size, err
	}
	store, err := c.store(ctx, u)
	if err != nil {
		return nil, 0, err
	}
	info, err := store.Head(ctx, u.Prefix)
	if info.LinkTarget != "" || errors.Is(err, objstore.ErrNotExist) {
		err = cmp.Or(c.checkNoLink(ctx, store, u), err)
	}
	return (&bufferedObject{store: store, info: info}).read, info.Size, err
}

// checkNoLink calls [objstore.CheckNoLink] for u, which is in store.
func (c *Client) checkNoLink(ctx context.Context, store objstore.Store, u config.URI) error {
	b, key, err := c.locate(u)
	if err != nil {
		return err
	}
	return objstore.CheckNoLink(ctx, objstore.Uncached(store), objstore.Query{Bucket: b}, key)
}

// A bufferedObject reads an object in large ranges and keeps the latest one.
type bufferedObject struct {
	store objstore.Store
	info  objstore.Info

	mu    sync.Mutex
	start int64
	data  []byte
}

func (o *bufferedObject) read(ctx context.Context, p []byte, off int64) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if off < o.start || off+int64(len(p)) > o.start+int64(len(o.data)) {
		data := make([]byte, max(int64(len(p)), min(readBytes, o.info.Size-off)))
		body, err := o.store.Get(ctx, o.info.Key, o.info.ETag, off, int64(len(data)))
		if err != nil {
			return err
		}
		defer body.Close()
		if _, err := io.ReadFull(body, data); err != nil {
			return err
		}
		o.start, o.data = off, data
	}
	copy(p, o.data[off-o.start:])
	return nil
}

// List returns the objects or files directly in dir. Use [Client.Open] to check that each is a
// snapshot. It returns the error of [os.ReadDir] or of the origin's listing.
func (c *Client) List(ctx context.Context, dir config.URI) (refs []config.SnapshotRef, err error) {
	if dir.Dir != "" {
		entries, err := os.ReadDir(dir.Dir)
		for _, e := range entries {
			if !e.IsDir() {
				refs = append(refs, config.SnapshotRef{URI: config.URI{Dir: filepath.Join(dir.Dir, e.Name())}})
			}
		}
		return refs, err
	}
	store, err := c.store(ctx, dir)
	if err != nil {
		return nil, err
	}
	for e, err := range Paginate(ctx, store.List, objstore.ListRequest{Prefix: asDir(dir.Prefix), Delimiter: "/"}) {
		if err != nil {
			return nil, err
		}
		if !strings.HasSuffix(e.Key, "/") {
			uri := config.URI{Cloud: dir.Cloud, Bucket: dir.Bucket, Prefix: e.Key}
			refs = append(refs, config.SnapshotRef{URI: uri})
		}
	}
	if len(refs) == 0 {
		return nil, c.checkNoLink(ctx, store, dir)
	}
	return refs, nil
}

// Delete deletes a snapshot's manifest, but never the objects that the manifest lists. If ref is not a valid manifest,
// Delete returns [manifest.ErrCorrupt], so that a mistyped name cannot delete data. Set force to delete it anyway.
func (c *Client) Delete(ctx context.Context, ref config.SnapshotRef, force bool) error {
	if _, err := c.Open(ctx, ref); err != nil && (!force || !errors.Is(err, manifest.ErrCorrupt)) {
		return err
	}
	if ref.URI.Dir != "" {
		return os.Remove(ref.URI.Dir)
	}
	return c.modify(ref.URI, func(w objstore.Publisher) error {
		return w.Delete(ctx, ref.URI.Prefix, "", objstore.AnyObject)
	})
}

func asDir(prefix string) string {
	if prefix == "" {
		return ""
	}
	return strings.TrimSuffix(prefix, "/") + "/"
}

// Paginate returns the objects on all pages of a listing.
func Paginate(ctx context.Context, list objstore.ListFunc, first objstore.ListRequest) manifest.Entries {
	return func(yield func(objstore.Info, error) bool) {
		for page, err := range objstore.Pages(ctx, list, first) {
			if err != nil {
				yield(objstore.Info{}, err)
				return
			}
			for _, e := range page.Objects {
				if !yield(e, nil) {
					return
				}
			}
		}
	}
}
