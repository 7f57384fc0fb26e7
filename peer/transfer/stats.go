package transfer

import (
	"sync/atomic"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// Stats holds the counters of a [Server], [Client] and [Port]. Byte counts exclude frame and HTTP
// headers. The InUse fields are gauges.
type Stats struct {
	SentBytes      atomic.Int64
	SentBlocks     atomic.Int64
	SendfileBytes  atomic.Int64 // part of SentBytes sent with sendfile
	SendfileCalls  atomic.Int64 // blocks sent with sendfile
	CopiedBytes    atomic.Int64 // part of SentBytes sent from memory
	GeneratedBytes atomic.Int64 // test data sent for Client.FetchGenerated; not part of the other byte counts

	ReceivedBytes  atomic.Int64 // after verification
	ReceivedBlocks atomic.Int64
	CorruptBlocks  atomic.Int64 // received with a wrong checksum

	RequestsServed      atomic.Int64
	SmallRequests       atomic.Int64 // requests and hints for small objects (see IsSmall), including failed ones
	CorruptionReports   atomic.Int64 // received from peers
	ConnectionsRejected atomic.Int64 // failed or timed out before authenticating

	StreamsInUse     atomic.Int64 // responses in progress
	ConnectionsInUse atomic.Int64 // accepted connections
}

// maxSmallBlocks is 1 MiB with the default block size.
const maxSmallBlocks = 4

// IsSmall reports whether o has at most four blocks. The load that small objects put on a member is better measured in
// requests than in bytes.
func IsSmall(g chunk.Geometry, o chunk.Object) bool { return g.Blocks(o.Size) <= maxSmallBlocks }

// CountSmall increments SmallRequests if o is small (see [IsSmall]) and is not generated test data.
func (s *Stats) CountSmall(g chunk.Geometry, o chunk.Object) {
	if IsSmall(g, o) && o.Origin != generatedOrigin {
		s.SmallRequests.Add(1)
	}
}
