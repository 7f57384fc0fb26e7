package csi_test

import (
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// With a keeper, readers survive a daemon crash and the driver leaves their mount in place.
func TestVolumeOutlivesDaemon(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, Keeper: true})
	put(t, c, "a.txt", "hello")
	put(t, c, "b.txt", "later")
	d := startDriver(t, c)
	dir, err := d.Publish(t.Context(), "reads", attributes)
	must(t, err)
	_, err = d.Publish(t.Context(), "goes", attributes)
	must(t, err)
	h := hold(t, dir)
	n := c.Nodes[0]
	for range 3 {
		must(t, n.Crash())
		if _, err := d.Publish(t.Context(), "reads", attributes); status.Code(err) != codes.Unavailable {
			t.Errorf("republish while the daemon is down: got %v, want %v", err, codes.Unavailable)
		}
		must(t, n.Start())
		h.readAgain(t)
		_, err = d.Publish(t.Context(), "reads", attributes)
		must(t, err)
	}
	read(t, dir, "b.txt", "later")
	if n := len(d.Mounts()); n != 3 {
		t.Errorf("%d mounts: %v; want one and two binds", n, d.Mounts())
	}

	// Volumes that are unpublished while the daemon is down do not block later ones.
	must(t, n.Crash())
	must(t, d.Unpublish(t.Context(), "goes"))
	unpublishAll(t, d, "reads")
	must(t, n.Start())
	dir, err = d.Publish(t.Context(), "next", attributes)
	must(t, err)
	read(t, dir, "a.txt", "hello")
	unpublishAll(t, d, "next")
}
