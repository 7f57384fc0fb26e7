package chunk

import (
	"context"
	"time"
)

// Conditions describe the path by which the blocks of an object reach this node. Readahead uses them to decide how much
// to request, and when.
type Conditions struct {
	// Bandwidth is the rate at which the node can download from the bucket, in bytes per second.
	Bandwidth float64
	// Full reports that a link on the path is saturated, so that more requests would not be faster.
	Full bool
	// Horizon is how long before a read its data should be requested. It is positive.
	Horizon time.Duration
	// RequestBytes is the size of a request for readahead. It divides the chunk size.
	RequestBytes int64
	// TransferTime is how long it takes to receive RequestBytes of a body on an idle path. It is 0 if unknown.
	TransferTime time.Duration
	// Requests is how many readahead requests the node may have in flight.
	Requests int64
	// Distant reports a long round trip to the bucket, which makes the speed of responses very unequal. Full can then
	// be true of an idle link.
	Distant bool
	// Congested reports that downloads have recently waited in a link's long queue, or for a limit on their rate.
	Congested bool
	// RelayRequests and RelayTurns bound the readahead while many nodes read the object through relays. RelayRequests
	// is the upper bound and RelayTurns the lower bound, in units of RequestBytes. Both are 0 unless relays are in use.
	RelayRequests, RelayTurns int64
	// RelayedBytes shows whether many nodes are reading the same object. It rises with each byte that arrives through a
	// relay, and falls with each byte that arrives directly, but never below zero.
	RelayedBytes int64
	// Owned reports that this node fetches every chunk of the object from the origin itself.
	Owned bool
	// Unshared reports that the file's requests have [Request.Unshared], so that no owner fetches ahead for it. Owned
	// is then false.
	Unshared bool
}

// RequestEnd rounds off up to a multiple of c.RequestBytes.
func (c Conditions) RequestEnd(off int64) int64 {
	return (off + c.RequestBytes - 1) / c.RequestBytes * c.RequestBytes
}

// A Hinter tells other nodes which of their chunks will be read soon.
type Hinter interface {
	// Hint asks other nodes to load their chunks of req.Span, and waits until [OwnerFetcher.FetchOwned] has returned on
	// each of them. The span may cross chunks. Hint may skip blocks that were in a recent hint. An error means that
	// some owners did not receive the hint.
	Hint(ctx context.Context, req Request) error
	// OwnsAll reports whether this node owns every chunk of an object.
	OwnsAll(obj Object, id ObjectID) bool
}

// An Inventory tells other nodes which objects are not worth requesting from this node's cache.
type Inventory interface {
	// Lacks reports whether no block of an object is cached or being fetched. The object must have only one chunk.
	Lacks(id ObjectID) bool
}

// An OwnerFetcher loads a node's own chunks before they are requested.
type OwnerFetcher interface {
	// FetchOwned fetches the blocks of req.Span that this node owns but has not cached. It fetches them in order, using
	// req.Access. The span may cross chunks. FetchOwned returns once the last fetch has started or the node has no more
	// free space. If ctx ends first, it returns the cause of ctx, and the started fetches continue.
	FetchOwned(ctx context.Context, req Request) error
	// DeferCost records that n bytes were downloaded for a hint that then failed, so its [Request.Cost] was not
	// charged. The next peers that receive blocks of the object are charged instead. Any uncharged bytes are forgotten
	// once the object is no longer in use.
	DeferCost(id ObjectID, n int64)
}
