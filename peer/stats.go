package peer

import "sync/atomic"

// Stats holds cumulative routing counters. Other byte counts are in transfer.Stats.
type Stats struct {
	RedirectsGiven    atomic.Int64 // requests that this node redirected to the relay tree
	RedirectsFollowed atomic.Int64 // requests that this node sent to a relay
	Stragglers        atomic.Int64 // requests abandoned because the member was slow or unresponsive
	BreakerOpens      atomic.Int64 // times the health table excluded a member
	Failovers         atomic.Int64 // requests sent to a successor of the owner
	EarlierOwnerHits  atomic.Int64 // fetches completed by an earlier owner or a replica
	PresignedURLs     atomic.Int64 // URLs presigned for other members
	CallsServed       atomic.Int64 // RPCs received
	CrossZoneBytes    atomic.Int64 // data fetched from or pushed to members in other zones
}
