package namespace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// CheckRoot verifies that the root directory exists. uri names the root in errors. The error wraps
// [objstore.ErrNotExist] if the root is missing, and [objstore.ErrInvalid] if it is an object instead of a directory.
func (ns *Namespace) CheckRoot(ctx context.Context, uri string) error {
	err := ns.checkRoot(ctx, uri, ns.src.maxAge.entry)
	if _, ok := errors.AsType[rootError](err); ok { // cached metadata may predate the root
		err = ns.checkRoot(ctx, uri, 0)
	}
	if _, ok := errors.AsType[rootError](err); ok {
		q := objstore.Query{Bucket: ns.src.Bucket}
		return cmp.Or(objstore.CheckNoLink(ctx, ns.src.Metadata, q, ns.src.rootPrefix), err)
	}
	return err
}

func (ns *Namespace) checkRoot(ctx context.Context, uri string, maxAge time.Duration) error {
	s := ns.src
	prefix := s.Store.Root().Prefix
	page, _, err := s.firstPage(ctx, objstore.ListRequest{Prefix: prefix, Delimiter: "/", Limit: 1}, maxAge)
	switch {
	case err != nil && strings.Contains(err.Error(), strings.TrimSuffix(uri, "/")):
		return err
	case err != nil:
		return fmt.Errorf("%s: %w", uri, err)
	case len(page.Objects)+len(page.Prefixes) > 0 || prefix == "":
		return nil
	}
	key := strings.TrimSuffix(prefix, "/")
	if _, _, err := s.head(ctx, key, maxAge, anyStale); err == nil {
		return rootError{uri + " names an object, not a directory: mount its parent", objstore.ErrInvalid}
	}
	if s.Bucket.Name != "" {
		return rootError{fmt.Sprintf("%s: nothing in the bucket begins with %q", uri, prefix), ErrEmptyRoot}
	}
	found, _, err := s.parentLists(ctx, key, maxAge)
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", uri, err)
	case !found:
		return rootError{uri + ": no such directory", objstore.ErrNotExist}
	}
	return nil
}

// parentLists reports whether key is a directory in its parent's listing, and the time at which that listing was
// current. In a file system origin, this is the only way to find a directory that has no files.
func (s *source) parentLists(ctx context.Context, key string, maxAge time.Duration) (bool, time.Time, error) {
	var at time.Time
	list := func(ctx context.Context, req objstore.ListRequest) (page objstore.Page, err error) {
		page, at, err = s.list(ctx, req, maxAge, true)
		return page, err
	}
	for page, err := range objstore.Pages(ctx, list, objstore.ListRequest{Prefix: key, Delimiter: "/"}) {
		if found := slices.Contains(page.Prefixes, key+"/"); found || err != nil {
			return found, at, err
		}
	}
	return false, at, nil
}

// ErrEmptyRoot means that a bucket has nothing under the prefix of a mount. It matches [objstore.ErrNotExist].
var ErrEmptyRoot = fmt.Errorf("empty prefix: %w", objstore.ErrNotExist)

// A rootError wraps an error class without repeating its text.
type rootError struct {
	text  string
	class error
}

func (e rootError) Error() string { return e.text }
func (e rootError) Unwrap() error { return e.class }
