package e2e_test

import (
	"sync"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A small file costs one request, and mounts share its cached copy. One that is overwritten after the listing
// is copied in its new version.
func TestGetSendsOneRequestPerSmallFile(t *testing.T) {
	const files, size, overwritten = 40, 20_000, "small/0007"
	c := start(t, cluster.Options{Nodes: 1})
	objects := put(t, c, "small/", files, size)
	replacement := dataset.Random{Seed: seed, Size: size + 1}
	objects[overwritten] = replacement
	var overwrite sync.Once
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpGet && r.Key == overwritten {
			overwrite.Do(func() {
				if _, err := c.Origin.Put(t.Context(), bucket, overwritten, replacement.Reader(), replacement.Size); err != nil {
					t.Error(err)
				}
			})
		}
		return nil
	})
	c.Origin.Reset()
	dir := t.TempDir()
	_, err := c.Nodes[0].Run("get", bucketURI+"small/", dir)
	must(t, err)
	others := func() origin.Requests {
		return c.Origin.Requests().Where(func(r origin.Request) bool { return r.Key != overwritten && !r.Hedge })
	}
	if heads := others().Of(origin.OpHead); len(heads) > 0 {
		t.Errorf("get sent %v", heads)
	}
	must(t, readAll(map[int]string{0: dir, 1: mountOn(t, c.Nodes[0], bucketURI+"small/")}, "small/", objects))
	if gets := others().Of(origin.OpGet); len(gets) != files-1 {
		t.Errorf("get and a mount sent %v, want %d requests", gets, files-1)
	}
}
