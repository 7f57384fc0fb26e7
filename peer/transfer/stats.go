package transfer

import "sync/atomic"

// Stats holds the counters of a [Server], [Client] and [Port]. Byte counts exclude frame and HTTP
// headers. The InUse fields are gauges.
type Stats struct {
	SentBytes      atomic.Int64
	SentBlocks     atomic.Int64
	SendfileBytes  atomic.Int64 // part of SentBytes sent with sendfile
	SendfileCalls  atomic.Int64 // blocks sent with sendfile
	CopiedBytes    atomic.Int64 // part of SentBytes sent from memory
	GeneratedBytes atomic.Int64 // sent for Client.FetchGenerated, which the other byte counts omit

	ReceivedBytes  atomic.Int64 // after verification
	ReceivedBlocks atomic.Int64
	CorruptBlocks  atomic.Int64 // received with a wrong checksum

	RequestsServed      atomic.Int64
	CorruptionReports   atomic.Int64 // received from peers
	ConnectionsRejected atomic.Int64 // failed or timed out before authenticating

	StreamsInUse     atomic.Int64 // responses in progress
	ConnectionsInUse atomic.Int64 // accepted connections
}
