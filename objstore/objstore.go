// Package objstore defines how Shardwell reads immutable object versions from an origin.
//
// A [Store] returns the bytes of the requested version or an error, never other bytes. Packages s3, cloud, hf and dir
// implement it, and package objstoretest checks implementations. The wrappers in this package add retries, limits and
// metrics. Caching and checksums belong to the callers.
package objstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"
)

// A Store reads one bucket. Its methods are safe for concurrent use and return promptly when ctx is
// done. Errors name the operation and the key, and wrap one of this package's error classes unless
// they are transient.
type Store interface {
	// Get opens the bytes [off, off+n) of key at the version etag, which comes from [Info.ETag].
	// The range must be non-empty and lie within the object. The body yields exactly n bytes or an
	// error other than io.EOF. The error is [ErrChanged] if the origin no longer has that version.
	// The caller must close the body.
	Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error)

	// Head returns the current version of key. Its ETag is never empty.
	Head(ctx context.Context, key string) (Info, error)

	// List returns one page of the keys under a prefix.
	List(ctx context.Context, req ListRequest) (Page, error)
}

// A VersionLister is a store that can list S3 version IDs.
type VersionLister interface {
	// ListVersions returns one page of a listing, like [Store.List]. Each version tag also includes the ID of the
	// current version, so Get can still read that version after the key is overwritten or deleted. Objects written
	// while versioning was off have the ID "null". req.Delimiter must be empty, and page tokens are not interchangeable
	// with those of List. The error wraps [errors.ErrUnsupported] if the server does not implement ListObjectVersions.
	ListVersions(ctx context.Context, req ListRequest) (Page, error)
}

// Info describes one object version.
type Info struct {
	Key     string
	Size    int64  // in bytes
	ETag    string // version tag, see [chunk.Version]; if a listing leaves it empty, use Head
	ModTime time.Time
	// FileTime, if not 0, is the modification time that a program has set or that a renamed file had, in Unix
	// nanoseconds. ModTime then shows when the file got this key. A listing omits it.
	FileTime int64
	// WriteID, if not 0, tells this object from other writes of the same content. A listing omits it.
	WriteID uint64
	// Withheld is the result of [Withheld] for a file or directory of a directory origin. A listing may omit it.
	Withheld uint32
	// LinkTarget is set if the object is a symbolic link. A listing may omit it; see [LinkBytes].
	LinkTarget string
}

// A ListRequest selects one page of a listing.
type ListRequest struct {
	Prefix string
	// Delimiter is "/" to list one level, with subdirectories in [Page.Prefixes], or "" to list all
	// keys.
	Delimiter string
	Token     string // "" for the first page, then the previous page's Next
	Limit     int    // maximum entries; 0 means 1000, the S3 limit
}

// A Page is part of a listing. Callers must not assume that it is sorted or non-empty.
type Page struct {
	Objects  []Info
	Prefixes []string // including the trailing delimiter
	Skipped  []string // keys of a file system that cannot be read, such as links that leave it
	Arriving []string // the directories that [HideArriving] has omitted
	Next     string   // token of the next page; "" on the last
	Clock    Clock    // unknown if the origin does not report its time
}

// Error classes, for use with [errors.Is]. Any other error is transient. ErrUnavailable marks a transient error that
// persisted until the retry timeout expired.
var (
	ErrNotExist    = errors.New("no such object")
	ErrNoBucket    = errors.New("no such bucket")
	ErrPermission  = errors.New("access denied")
	ErrCredentials = errors.New("no usable credentials")
	ErrChanged     = errors.New("object was changed or deleted")
	ErrThrottled   = errors.New("throttled by the origin")
	ErrClockSkew   = errors.New("this machine's clock differs too much from the origin's")
	ErrInvalid     = errors.New("invalid request")
	ErrUnavailable = errors.New("origin unavailable")
)

// ErrMaybeStored accompanies an [ErrChanged] of a write if an earlier attempt got no response. That attempt may have
// succeeded before another writer replaced its result.
var ErrMaybeStored = errors.New("an earlier attempt may have succeeded")

// IsPermanent reports whether a retry cannot fix err. Context errors are permanent, and so is every error class except
// [ErrThrottled] and [ErrUnavailable].
func IsPermanent(err error) bool {
	for _, class := range [...]error{ErrNotExist, ErrNoBucket, ErrPermission, ErrCredentials, ErrChanged,
		ErrClockSkew, ErrInvalid, context.Canceled, context.DeadlineExceeded} {
		if errors.Is(err, class) {
			return true
		}
	}
	return false
}

// IsRefusal reports whether the origin has denied a request or rejected its credentials.
func IsRefusal(err error) bool {
	return errors.Is(err, ErrPermission) || (errors.Is(err, ErrCredentials) && !errors.Is(err, ErrNoVerdict))
}

// Unavailable wraps a transient error in [ErrUnavailable]. It returns other errors unchanged.
func Unavailable(err error) error {
	if err == nil || IsPermanent(err) || errors.Is(err, ErrThrottled) || errors.Is(err, ErrUnavailable) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, err)
}
