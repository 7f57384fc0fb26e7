package peer

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/transfer"
)

const fastLink, slowLink = 100 << 20, 20 << 20 // bytes in a second

// recordPeaks makes n2 a fast reader, and has n1 send and receive the given bytes in one second.
func (c *cluster) recordPeaks(sent, received int64) {
	source := c.nodes["n1"].peers.cfg.Transfer.Stats()
	<-time.After(time.Second)
	c.nodes["n2"].peers.cfg.Transfer.Stats().PeakReceived.Add(fastLink, 0)
	source.PeakSent.Add(sent, 0)
	source.PeakReceived.Add(received, 0)
	<-time.After(time.Second)
}

// An idle link is not a slow one: a source is left only if the direction that holds the request up has not been
// fast recently, and the reader's own link is not the limit. An owner must have been a slow relay for a while.
func TestSourceIsLeftOnlyWithALowPeak(t *testing.T) {
	for _, tt := range []struct {
		upstream       string // empty for an owner
		holder         string // the member that has the blocks
		sent, received int64  // by the source, before the request
		readerReceives int64  // during the request
		bypassedFor    time.Duration
		want           bool
	}{
		{"n0", "n1", slowLink, fastLink, 0, 0, true},
		{"n0", "n1", slowLink, fastLink, fastLink, 0, false},
		{"n0", "n1", fastLink, fastLink, 0, 0, false},
		{"n0", "n0", slowLink, slowLink, 0, 0, true},
		{"n0", "n0", slowLink, slowLink, fastLink, 0, true},
		{"n0", "n0", slowLink, fastLink, 0, 0, false},
		{"", "n0", slowLink, slowLink, 0, 0, false},
		{"", "n0", slowLink, slowLink, 0, time.Second, false},
		{"", "n0", slowLink, slowLink, 0, slowOwnerTime, true},
		{"", "n0", slowLink, fastLink, 0, slowOwnerTime, false},
	} {
		inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
			c.readAll(tt.holder)
			c.recordPeaks(tt.sent, tt.received)
			reader := c.nodes["n2"].peers
			if tt.bypassedFor > 0 {
				reader.bypassRelay("n1", uplink)
				<-time.After(tt.bypassedFor)
			}
			member, _ := reader.acquire("n1")
			m := &monitor{p: reader, src: source{Member: member, upstream: tt.upstream}, req: c.request(0)}
			m.shouldLeave(t.Context()) // takes the baseline
			<-time.After(time.Second)
			c.nodes["n1"].peers.cfg.Transfer.Stats().SentBytes.Add(slowLink)
			reader.cfg.Transfer.Stats().ReceivedBytes.Add(tt.readerReceives)
			if got := m.shouldLeave(t.Context()); got != tt.want {
				t.Errorf("%+v: shouldLeave = %v", tt, got)
			}
		})
	}
}

// Both relays receive a fifth of what the reader does. That is slow for a full window, but not for a few requests.
func TestRelayThatRequestsLittleIsNotSlow(t *testing.T) {
	const window = 32
	for fetches, want := range map[int64]bool{4: false, window: true} {
		inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
			c.readAll("n0")
			c.recordPeaks(slowLink, slowLink)
			reader := c.nodes["n2"].peers
			reader.cfg.Transfer.Stats().FetchesInUse.Add(window)
			c.nodes["n1"].peers.cfg.Transfer.Stats().FetchesInUse.Add(fetches)
			member, _ := reader.acquire("n1")
			m := &monitor{p: reader, src: source{Member: member, upstream: "n0"}, req: c.request(0)}
			m.shouldLeave(t.Context()) // takes the baseline
			<-time.After(time.Second)
			if got := m.shouldLeave(t.Context()); got != want {
				t.Errorf("with %d requests: shouldLeave = %v", fetches, got)
			}
		})
	}
}

func TestBypassLastsWhileTheLinkIsSlow(t *testing.T) {
	inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
		reader := c.nodes["n2"].peers
		preferredAfter := func(received int64) bool {
			c.recordPeaks(0, received)
			reader.recheckRelay(t.Context(), "n1", downlink, c.request(0))
			return reader.health.Preferred("n1", health.Relay)
		}
		reader.bypassRelay("n1", downlink)
		for range 30 {
			if preferredAfter(slowLink) {
				t.Fatal("a relay is used again although it is still slow")
			}
		}
		if !preferredAfter(fastLink) {
			t.Error("a relay is bypassed although it has been fast")
		}
	})
}

// A monitor cannot check its source while it waits for a probe, so the probe must end when its member freezes.
func TestProbeOfFrozenMemberEnds(t *testing.T) {
	for _, frozen := range []string{"n1", "n0"} { // the relay and its upstream
		inCluster(t, 3, 512<<10, func(t *testing.T, c *cluster) {
			c.recordPeaks(slowLink, slowLink)
			reader := c.nodes["n2"].peers
			member, _ := reader.acquire(frozen)
			c.net.sever("n2", member.Addr)
			relay, _ := reader.acquire("n1")
			m := &monitor{p: reader, src: source{Member: relay, upstream: "n0"}, req: c.request(0)}
			for range 2 { // the second sample asks the upstream
				<-time.After(time.Second)
				start := time.Now()
				if m.shouldLeave(t.Context()) || time.Since(start) > 3*health.MinTimeout {
					t.Errorf("with %s frozen, the check took %v or blamed a link", frozen, time.Since(start))
				}
			}
			<-time.After(2 * transfer.PeerTimeout) // the abandoned dials end
		})
	}
}
