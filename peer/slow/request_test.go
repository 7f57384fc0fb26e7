package slow

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/transfer"
)

// The relay has waited for a slow origin. Another relay delivers ten blocks a second.
func TestRelayIsOvertakenOnlyWhileItIsSlow(t *testing.T) {
	for blocksPerSecond, want := range map[int]bool{0: true, 5: true, 8: false, 10: false} {
		synctest.Test(t, func(t *testing.T) {
			d := NewDetector(Config{})
			relay := Source{Member: transfer.Target{ID: "relay"}, Upstream: "owner"}
			r := d.Begin(relay, chunk.Request{Span: chunk.Span{Count: 32}})
			time.Sleep(3 * time.Second)
			d.paces.Observe(time.Now(), r.kind(), "relay", r.sample())

			watched := r.progress()
			time.Sleep(time.Second)
			for range blocksPerSecond {
				r.Step()
			}
			d.paces.Observe(time.Now(), r.kind(), "other", sample{Waited: time.Second, Steps: 10})
			if got := watched.isOvertaken(); got != want {
				t.Errorf("at %d blocks a second: overtaken is %v, want %v", blocksPerSecond, got, want)
			}
		})
	}
}
