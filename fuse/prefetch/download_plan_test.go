package prefetch_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/shardwell/shardwell/fuse/prefetch"
)

// The ranks in one zone read half of a directory. If they have said so, their waits do not download the other half.
func TestPlanSuspendsTheDownloadOfATree(t *testing.T) {
	net := network{latency: 50 * time.Millisecond, stream: 80e6, link: 1e9}
	for _, planned := range []bool{false, true} {
		r := rand.New(rand.NewPCG(*firstSeed, 2))
		l := newWorkload(r, 1)
		keys := shuffled(r, l.add(r, 100, 2*mib, numbered("%d.tar")))[:50]
		w, _ := l.deal(keys).run(t, net, prefetch.Auto, func(w *world) {
			if !planned {
				return
			}
			if err := w.next.Submit(0, "", false, "", keys); err != nil {
				t.Error(err)
			}
		})
		if fetched := w.owner.bytes(nil); (fetched <= w.neededBytes()) != planned {
			t.Errorf("planned=%v: fetched %d bytes for %d", planned, fetched, w.neededBytes())
		}
	}
}
