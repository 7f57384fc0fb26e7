package snapshot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/dir"
	"github.com/shardwell/shardwell/objstore/manifest"
)

var (
	// ErrExists reports that an object or file already exists at the snapshot's location.
	ErrExists = errors.New("already exists: snapshots are immutable, so choose another name")
	// ErrUnstable reports that the dataset changed while it was being listed.
	ErrUnstable = errors.New("the dataset changed while it was being listed")
	// ErrUnversioned reports that the listing of the sources has no version IDs.
	ErrUnversioned = errors.New("versioning is off or the credentials lack s3:ListBucketVersions")

	errHasCommits = &config.Error{What: "a Hugging Face repository needs no snapshot", Do: "use hf://OWNER/NAME@COMMIT"}
)

// A Summary describes a new snapshot.
type Summary struct {
	manifest.Header
	ID string
	// Unversioned counts the objects without a version ID. If such an object is overwritten, it can no longer be read
	// through the snapshot.
	Unversioned int64
}

// Create writes a new manifest to dest that records the objects under sources. The sources must be directories in the
// same bucket.
//
// Listings are not atomic. Create lists the sources twice and returns [ErrUnstable] if the results
// differ. It stores nothing if it fails.
func (c *Client) Create(ctx context.Context, dest config.URI, sources []config.URI) (Summary, error) {
	// This check fails before the listing, and covers servers that ignore conditional writes.
	if _, _, err := c.source(ctx, dest); err == nil {
		return Summary{}, fmt.Errorf("%s %w", dest, ErrExists)
	} else if errors.Is(err, objstore.ErrUnavailable) || errors.Is(err, objstore.ErrLink) {
		return Summary{}, err
	}
	d, err := c.Record(ctx, sources, RecordOptions{})
	if err != nil {
		return Summary{}, err
	}
	defer d.Close()
	if err := d.Verify(ctx); err != nil {
		return Summary{}, err
	}
	return d.Summary, d.Store(ctx, dest, "")
}

// RecordOptions configures [Client.Record].
type RecordOptions struct {
	Scratch         manifest.Scratch // for the draft and for sorting
	AllowEmpty      bool             // by default, a source without objects is treated as a mistyped name
	RequireVersions bool             // fail with [ErrUnversioned] instead of recording only ETags
}

// A Draft is a manifest in a temporary file. [Client.Record], [Draft.Verify] and [Draft.Store] are the steps of
// [Client.Create]. A caller can use them to interleave the creation of several snapshots.
type Draft struct {
	Summary
	client  *Client
	scanner *scanner
	file    *manifest.ScratchFile
	content *io.SectionReader
	reader  *manifest.Reader
}

// Record lists sources once and returns the result as a draft, which the caller must close. It fails if a source cannot
// be listed or the scratch file cannot be written. After an error, no file is left behind.
func (c *Client) Record(ctx context.Context, sources []config.URI, opts RecordOptions) (_ *Draft, err error) {
	d := &Draft{client: c}
	d.scanner, err = c.newScanner(ctx, sources, opts)
	if err != nil {
		return nil, err
	}
	d.file, err = opts.Scratch.Create(ctx)
	if err != nil {
		return nil, err
	}
	if err := d.write(ctx); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	d.Summary = Summary{d.reader.Header, d.reader.ID, d.scanner.unversioned}
	return d, nil
}

func (d *Draft) write(ctx context.Context) (err error) {
	d.content, err = d.file.Append(ctx, d.scanner.header, d.scanner.scan(ctx))
	if err != nil {
		return err
	}
	d.reader, err = manifest.Open(ctx, manifest.FromReaderAt(d.content), d.content.Size())
	return err
}

// Verify lists the sources again and returns [ErrUnstable] if they differ from the draft.
func (d *Draft) Verify(ctx context.Context) error {
	for change, err := range manifest.Diff(d.reader.All(ctx), d.scanner.scan(ctx)) {
		if err == nil {
			err = fmt.Errorf("%w: %q was %s: stop the writers and try again", ErrUnstable, change.Key(), change.Kind())
		}
		return err
	}
	return nil
}

// Store writes the manifest to dest. It returns [ErrExists] if dest already exists. To replace an object in a bucket,
// pass its current [Client.Version] as previous. A local file is never replaced.
func (d *Draft) Store(ctx context.Context, dest config.URI, previous string) (err error) {
	if dest.Dir != "" && d.client.cfg.SSE != "" {
		return fmt.Errorf("%w: %s has no server-side encryption: remove --sse", objstore.ErrInvalid, dest)
	}
	content := io.NewSectionReader(d.content, 0, d.content.Size())
	if dest.Dir != "" {
		err = createFile(dest.Dir, content)
	} else {
		err = d.client.modify(dest, func(w objstore.Publisher) error {
			return putManifest(ctx, w, dest.Prefix, content, previous)
		})
	}
	if errors.Is(err, os.ErrExist) || errors.Is(err, objstore.ErrChanged) {
		err = fmt.Errorf("%s %w", dest, ErrExists)
	}
	return err
}

// putManifest is like [objstore.Writer.Put]. If the origin may have rejected the form of the write condition, it probes
// the origin and retries. It does not probe first, because a probe needs the permission to delete.
func putManifest(
	ctx context.Context, w objstore.Publisher, key string, content *io.SectionReader, previous string,
) error {
	_, err := w.Put(ctx, key, content, previous, objstore.Saved{})
	refused := errors.Is(err, objstore.ErrInvalid) || (previous != "" && errors.Is(err, objstore.ErrChanged))
	if previous == "" && errors.Is(err, objstore.ErrChanged) { // the obstacle may be only a delete marker
		_, _, loadErr := w.Load(ctx, key, "", 1)
		refused = errors.Is(loadErr, objstore.ErrNotExist)
	}
	if !refused {
		return err
	}
	dir, _ := path.Split(key)
	found, probeErr := objstore.Probe(ctx, w, objstore.ProbeOptions{Dir: dir})
	if probeErr != nil {
		return errors.Join(err, probeErr)
	}
	_, err = objstore.Using(w, found).Put(ctx, key, content, previous, objstore.Saved{})
	return err
}

// Close frees the temporary file. A second call returns [os.ErrClosed].
func (d *Draft) Close() error { return d.file.Close() }

// A scanner lists the sources of a snapshot.
type scanner struct {
	RecordOptions
	bucket      objstore.Bucket
	header      manifest.Header
	store       objstore.Store
	list        objstore.ListFunc
	unversioned int64 // in the latest scan
}

func (c *Client) newScanner(ctx context.Context, sources []config.URI, opts RecordOptions) (*scanner, error) {
	bucket, _, err := c.locate(sources[0])
	if err != nil {
		return nil, err
	}
	if bucket.Traits().Commits {
		return nil, errHasCommits
	}
	s := &scanner{RecordOptions: opts, bucket: bucket, header: manifest.Header{
		Origin: objstore.Endpoint(bucket.Origin), Bucket: bucket.Name, Created: time.Now().UTC(),
	}}
	for _, u := range sources {
		b, prefix, err := c.locate(u)
		if err != nil {
			return nil, err
		}
		if b != bucket && b.Name == "" && bucket.Name == "" {
			return nil, &config.Error{What: fmt.Sprintf("%s and %s are in different origin directories", sources[0], u),
				Do: "pass the nodes' --origin-dir that contains both"}
		}
		if b != bucket {
			return nil, &config.Error{What: fmt.Sprintf("%s and %s are in different buckets", sources[0], u),
				Do: "create one snapshot per bucket"}
		}
		s.header.Prefixes = append(s.header.Prefixes, asDir(prefix))
	}
	s.store, err = c.store(ctx, sources[0])
	if err != nil {
		return nil, err
	}
	s.list = func(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
		return c.pool.ListVersions(ctx, bucket, c.identity(), req)
	}
	_, err = s.list(ctx, objstore.ListRequest{Prefix: s.header.Prefixes[0], Limit: 1})
	if err == nil && c.pool.NeverVersioned(ctx, bucket, c.identity()) {
		err = errors.ErrUnsupported // version IDs would only make readers need s3:GetObjectVersion
	}
	if errors.Is(err, errors.ErrUnsupported) || errors.Is(err, objstore.ErrPermission) {
		if opts.RequireVersions {
			return nil, fmt.Errorf("%s: %w", sources[0], ErrUnversioned)
		}
		s.list, err = s.store.List, nil
	}
	s.list = refuseSkipped(objstore.HideArriving(bucket, s.list, s.store.List))
	return s, err
}

// refuseSkipped returns a function like list that fails at a name which a snapshot could only omit.
func refuseSkipped(list objstore.ListFunc) objstore.ListFunc {
	return func(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
		page, err := list(ctx, req)
		for _, key := range page.Skipped {
			if !tree.IsInternal(strings.TrimPrefix(key, req.Prefix)) {
				return objstore.Page{}, &config.Error{
					What: fmt.Sprintf("%q %s", key, tree.NotAFile),
					Do:   "remove the link, or pass an --origin-dir that contains its target",
				}
			}
		}
		return page, err
	}
}

// scan returns the current objects in key order.
func (s *scanner) scan(ctx context.Context) manifest.Entries {
	return manifest.Sort(ctx, func(yield func(objstore.Info, error) bool) {
		s.unversioned = 0
		for i, prefix := range s.header.Prefixes {
			empty := true
			for e, err := range Paginate(ctx, s.list, objstore.ListRequest{Prefix: prefix}) {
				if err == nil && tree.IsInternal(strings.TrimPrefix(e.Key, prefix)) {
					continue
				}
				if err == nil {
					e, err = s.complete(ctx, e)
				}
				if err == nil {
					err = objstore.CheckLinkSelected(s.bucket, e, s.covers)
				}
				if id := chunk.ParseVersion(e.ETag).ID; id == "" || id == "null" {
					s.unversioned++
				}
				if s.bucket.Traits().ChangeTimes {
					e = dir.ToSnapshot(e)
				}
				empty = false
				if !yield(e, err) {
					return
				}
			}
			if empty && !s.AllowEmpty {
				err := fmt.Errorf("%s: %w: the prefix is empty", Sources(s.header)[i], objstore.ErrNotExist)
				q := objstore.Query{Bucket: s.bucket}
				yield(objstore.Info{}, cmp.Or(objstore.CheckNoLink(ctx, objstore.Uncached(s.store), q, prefix), err))
				return
			}
		}
	}, s.Scratch)
}

// covers reports whether key is one of the sources, or lies below one.
func (s *scanner) covers(key string) bool {
	return slices.ContainsFunc(s.header.Prefixes, func(p string) bool { return strings.HasPrefix(key+"/", p) })
}

// complete adds what a listing may lack: the version, or the target of a link. If the object has changed since
// the listing, [Draft.Verify] finds that.
func (s *scanner) complete(ctx context.Context, listed objstore.Info) (objstore.Info, error) {
	if listed.ETag != "" && listed.Size != objstore.LinkBytes {
		return listed, nil
	}
	current, err := s.store.Head(ctx, listed.Key)
	if listed.ETag == "" {
		return current, err
	}
	listed.LinkTarget = current.LinkTarget
	return listed, err
}

// createFile durably creates path, or fails with [os.ErrExist]: it writes and syncs a temporary
// file, links it to path, and syncs the directory.
func createFile(path string, content io.Reader) error {
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	f, err := os.CreateTemp(dir.Name(), ".shardwell-snapshot-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	_, err = io.Copy(f, content)
	if err := errors.Join(err, f.Chmod(0o644), f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := os.Link(f.Name(), path); err != nil {
		return err
	}
	return dir.Sync()
}
