package main

import (
	"context"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A bandwidth-limited origin: 500 Mbit/s with a 30 ms round trip.
var originLink = cage.Link{RateMbit: 500}

const originOneWay = 15 * time.Millisecond

func newHost(t *testing.T, name string) (*cage.Cage, *cage.Host) {
	t.Helper()
	c, err := cage.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	h, err := c.Host(name)
	if err != nil {
		t.Fatal(err)
	}
	return c, h
}

// The baseline for cold reads downloads each byte once, through the shaped link. How close it comes to
// the link's rate depends on the machine's load.
func TestParallelGetUsesTheShapedLink(t *testing.T) {
	const size = 64 << 20
	tools, err := cluster.Prepare()
	if err != nil {
		t.Fatal(err)
	}
	c, h := newHost(t, "client")
	o, err := origin.Start(c, origin.Options{Bin: tools.Versitygw, OneWay: originOneWay})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = o.Close() })
	if err := o.Host.Shape(originLink); err != nil {
		t.Fatal(err)
	}
	if err := o.MakeBucket(t.Context(), bucket); err != nil {
		t.Fatal(err)
	}
	if _, err := o.Put(t.Context(), bucket, "k", dataset.Random{Seed: 1, Size: size}.Reader(), size); err != nil {
		t.Fatal(err)
	}
	url, err := o.Presign(context.Background(), bucket, "k")
	if err != nil {
		t.Fatal(err)
	}
	best := 0.0
	for _, connections := range []int{4, 8, 16} {
		d, err := parallelGet(clientOf(h), url, size, connections, getPartBytes)
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%d connections: %.1f MiB/s", connections, rate(size, d))
		best = max(best, rate(size, d))
	}
	if best > 60 {
		t.Errorf("fastest GET on a 500 Mbit/s link = %.1f MiB/s, want at most 60", best)
	}
	if got := o.Requests().Bytes(); got != 3*size {
		t.Errorf("the origin counted %d bytes, want %d", got, 3*size)
	}
}
