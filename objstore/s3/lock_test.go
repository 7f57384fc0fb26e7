package s3_test

import (
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// Each size gets a new client, because a node that completes a file of another node's mount has made no probe.
func TestBucketWithDefaultRetention(t *testing.T) {
	dialect := s3test.Dialects()["aws"]
	dialect.DefaultRetention = true
	for _, size := range []int{0, 1, twoParts} {
		_, err := newStandIn(t, dialect, nil).writer.Put(t.Context(), "key", filled(size), "", objstore.Saved{})
		check(t, err)
	}
	w := newStandIn(t, dialect, nil).probed(t)
	check(t, w.MakeDir(t.Context(), "dir/"))
}
