package cache

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestTrafficRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newTrafficTable().get(chunk.Object{}, chunk.ObjectID{})
		start := time.Now()
		want := func(least, most float64) {
			t.Helper()
			if got := l.snapshot().Rate; got < least || got > most {
				t.Errorf("after %v: %v, want %v to %v", time.Since(start), got, least, most)
			}
		}
		for range 200 {
			l.addReceived(10, FromPeer)
			time.Sleep(100 * time.Millisecond)
			want(10, 125)
		}
		want(95, 105)
		time.Sleep(rateSeconds * time.Second)
		want(0, 0)
		l.addReceived(100, FromPeer)
		want(20, 25)
	})
}
