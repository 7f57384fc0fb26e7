package s3

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestCheckVersion(t *testing.T) {
	const hash = "9e107d9d372bb6826bd81d3542a419d6"
	v := func(etag string, modTime int64) chunk.Version { return chunk.Version{ETag: etag, ModTime: modTime} }
	for _, c := range []struct {
		got, want      chunk.Version
		cloud, inexact bool
		class          error
	}{
		{got: v("a", 9), want: v("a", 9)},
		{got: v("a", 9), want: v("a", 0), cloud: true},
		{got: v("", 9), want: v("a", 9)},
		{got: v("a", 9), want: v("", 9)},
		{got: v(hash, 0), want: v(hash, 9)},
		{got: v("a", 0), want: v("a", 9), class: errNoValidator},
		{got: v("", 9), want: v("a", 0), class: errNoValidator},
		{got: v("b", 0), want: v("a", 0), class: objstore.ErrChanged},
		{got: v("a", 11), want: v("a", 9), class: objstore.ErrChanged},
		{got: v("a", 10), want: v("a", 9), class: errPossibleAlias},
		{got: v(hash, 10), want: v(hash, 9), class: errNearMatch},
		{got: v(hash, 8), want: v(hash, 9), inexact: true},
		{got: v(hash, 0), want: v(strings.ToUpper(hash), 0), class: errNearMatch},
		{got: v("a", 9), want: v("a", 9), cloud: true, class: errNearMatch},
		{got: v("A", 0), want: chunk.Version{ETag: "a", ID: "1"}},
		{got: v("A", 0), want: chunk.Version{ETag: "a", ID: "null"}, class: errNearMatch},
		{got: v("A", 0), want: chunk.Version{ETag: "a", ID: "1"}, cloud: true, class: errNearMatch},
	} {
		s := &Store{cloud: c.cloud}
		s.inexact.Store(c.inexact)
		object := minio.ObjectInfo{ETag: c.got.ETag}
		if c.got.ModTime != 0 {
			object.LastModified = time.Unix(c.got.ModTime, 0)
		}
		err := s.checkVersion(object, c.want)
		for _, class := range []error{nil, errNoValidator, objstore.ErrChanged, errNearMatch, errPossibleAlias} {
			if errors.Is(err, class) != errors.Is(c.class, class) {
				t.Errorf("%+v: %v", c, err)
				break
			}
		}
	}
}
