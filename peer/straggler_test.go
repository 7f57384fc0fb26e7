package peer

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
)

func TestSlowOwnerIsAbandonedLaterThanRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, tt := range []struct {
			upstream string // empty for an owner
			elapsed  time.Duration
			blocks   int32 // received, of 32
			want     bool
		}{
			{"owner", health.MinTimeout, 30, true},
			{"", health.MinTimeout, 2, false},
			{"", slowOwnerWait, 30, false},
			{"", slowOwnerWait, 2, true},
		} {
			m := &monitor{p: new(Peers), slow: true, start: time.Now().Add(-tt.elapsed)}
			m.src.ID, m.src.upstream, m.req.Span.Count = "slow", tt.upstream, 32
			m.steps.Store(tt.blocks)
			if got := m.knownSlow(); got != tt.want {
				t.Errorf("%+v: knownSlow = %v", tt, got)
			}
		}
	})
}

// An idle link is not a slow one: a relay is left only if the direction that holds the request up has
// not been fast recently.
func TestRelayIsSlowOnlyWithALowPeak(t *testing.T) {
	const fast, slow = 100 << 20, 20 << 20 // bytes in a second
	for _, tt := range []struct {
		holder         string // the member that has the blocks
		sent, received int64  // by the relay, before the request
		want           bool
	}{
		{"n1", slow, fast, true},
		{"n1", fast, fast, false},
		{"n0", slow, slow, true},
		{"n0", slow, fast, false},
	} {
		inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
			c.readAll(tt.holder)
			reader := c.nodes["n2"].peers
			own := reader.cfg.Transfer.Stats()
			relay := c.nodes["n1"].peers.cfg.Transfer.Stats()
			<-time.After(time.Second)
			own.PeakReceived.Add(fast, 0)
			relay.PeakSent.Add(tt.sent, 0)
			relay.PeakReceived.Add(tt.received, 0)
			<-time.After(time.Second)

			member, _ := reader.acquire("n1")
			req := chunk.Request{Object: c.object, ID: c.object.ID(), Span: small.ChunkSpan(c.object.Size, 0)}
			m := &monitor{p: reader, src: source{Member: member, upstream: "n0"}, req: req}
			m.relayIsSlow(t.Context()) // takes the baseline
			own.ReceivedBytes.Add(fast)
			if got := m.relayIsSlow(t.Context()); got != tt.want {
				t.Errorf("%+v: relayIsSlow = %v", tt, got)
			}
		})
	}
}
