package meta

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// A caller waits one timeout for an unresponsive origin, however many nodes forward the request.
func TestUnresponsiveOriginTimesOutOnce(t *testing.T) {
	const timeout = 5 * time.Second
	for _, owner := range [][]int{{2, 2, 2}, {1, 2, 2}, {0, 0, 0}} {
		t.Run(fmt.Sprint(owner), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := make([]*Cache, len(owner))
				origin := objstoretest.NewMem()
				for i := range nodes {
					nodes[i], _ = newCache(t, func(c *Config) {
						c.Origins, c.Peers, c.Timeout = oneStore{origin}, peers{nodes, owner, i}, timeout
					})
				}
				origin.Hold(objstore.OpHead)
				var wg sync.WaitGroup
				for _, wait := range []time.Duration{0, 0, 4 * time.Second} { // the last caller joins late
					wg.Go(func() {
						time.Sleep(wait)
						start := time.Now()
						_, _, err := nodes[0].Head(t.Context(), asNode, maxAge(0), "k")
						if took := time.Since(start); !errors.Is(err, objstore.ErrUnavailable) || objstore.IsPermanent(err) || took > timeout || took < timeout-time.Second {
							t.Errorf("%v after %v, want %v after %v or a little less", err, took, objstore.ErrUnavailable, timeout)
						}
					})
				}
				wg.Wait()
				if n := origin.Requests(objstore.OpHead); n > 4 { // includes retries for the late caller
					t.Errorf("%d origin requests", n)
				}
				for _, c := range nodes {
					c.Close()
				}
			})
		})
	}
}
