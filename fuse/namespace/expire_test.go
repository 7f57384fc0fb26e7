package namespace

import (
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestExpireFileAffectsOnlyThatVersion(t *testing.T) {
	keys := append(numbered("d/e/%d", 300), "d/f")
	runDataset(t, ModeImmutable, keys, func(f fixture, d *dataset) {
		epoch := func() float64 {
			f.walk(RootID, "")
			job{newRand(t), 1, 1000}.epoch(f, d, keys)
			return d.bill()
		}
		expire := func(key, etag string, size int64) bool {
			_, ok := f.ns.ExpireFile(f.ns.src.Bucket.Object(objstore.Info{Key: key, ETag: etag, Size: size}))
			return ok
		}
		epoch()
		for _, key := range []string{"", "d", "d/", "d/e", "d/e/", "d/e/x", "d/f/1", "d//e/1", "x/1"} {
			if expire(key, "e", 1) || expire(key, "", 0) {
				f.Errorf("%q is no file, but has expired", key)
			}
		}
		if expire(keys[1], "other", 1) || expire(keys[1], "e", 2) || expire(keys[1], chunk.Version{ETag: "e", ID: "1"}.String(), 1) {
			f.Error("another version has expired the file")
		}
		if bill := epoch(); bill != 0 {
			f.Errorf("bill = %v after reports about other objects", bill)
		}

		d.write(2, keys[1]) // a prefix of other keys
		if !expire(keys[1], "e", 1) {
			f.Error("the file has not expired")
		}
		f.wantSize(d, keys[1], 2)
		if bill := epoch(); bill != 1 {
			f.Errorf("bill = %v, want one HEAD request", bill)
		}
	})
}
