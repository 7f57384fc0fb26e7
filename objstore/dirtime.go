package objstore

import (
	"context"
	"errors"
	"time"
)

// maxTimeListings bounds the requests that DirTime spends on a directory without a marker.
const maxTimeListings = 8

// A DirDater is a [Namespace] that records the creation time of a directory. To read that time, call Head with the
// directory's name, including the trailing slash.
type DirDater interface {
	// MakeDirAt creates dir, as MakeDir does, and records made as its creation time.
	MakeDirAt(ctx context.Context, dir string, made time.Time) error
}

// MakeDirAt makes a directory, and records its time if w is a [DirDater]. It returns the error of w
// unchanged.
func MakeDirAt(ctx context.Context, w Namespace, dir string, made time.Time) error {
	if dater, ok := w.(DirDater); ok {
		return dater.MakeDirAt(ctx, dir, made)
	}
	return w.MakeDir(ctx, dir)
}

// DirTime returns a modification time for the directory dir. It uses the time of the directory's marker object, whose
// key is dir. If the marker is missing or unreadable, it uses the time of the first object under dir. If listing is
// denied or a few list requests find no object, it returns the zero time and no error. It returns any other error from
// m.
func DirTime(ctx context.Context, m Metadata, q Query, dir string) (time.Time, error) {
	info, err := DirInfo(ctx, m, q, dir)
	return info.ModTime, err
}

// DirInfo returns the marker of dir. If that is missing or unreadable, it sets only ModTime, as [DirTime] describes.
func DirInfo(ctx context.Context, m Metadata, q Query, dir string) (Info, error) {
	marker, _, err := m.Head(ctx, q, dir)
	if !errors.Is(err, ErrNotExist) && !errors.Is(err, ErrPermission) {
		return marker, err
	}
	first, err := firstObjectTime(ctx, m, q, dir, maxTimeListings)
	return Info{ModTime: first}, err
}

// DirTimeBelow is like [DirTime] for a directory whose listing is known to begin with the prefix subdir.
func DirTimeBelow(ctx context.Context, m Metadata, q Query, subdir string) (time.Time, error) {
	return firstObjectTime(ctx, m, q, subdir, maxTimeListings-1)
}

func firstObjectTime(ctx context.Context, m Metadata, q Query, dir string, listings int) (time.Time, error) {
	req := ListRequest{Prefix: dir, Delimiter: "/", Limit: 1}
	for range listings {
		page, _, err := m.List(ctx, q, req)
		switch {
		case errors.Is(err, ErrPermission):
			return time.Time{}, nil
		case err != nil:
			return time.Time{}, err
		case len(page.Objects) > 0:
			return page.Objects[0].ModTime, nil
		case len(page.Prefixes) > 0:
			req.Prefix = page.Prefixes[0]
			req.Token = ""
		case page.Next != "":
			req.Token = page.Next
		default:
			return time.Time{}, nil
		}
	}
	return time.Time{}, nil
}
