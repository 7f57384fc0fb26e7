package chunk

import (
	"context"
	"time"
)

// Conditions describe how the blocks of an object reach this node.
type Conditions struct {
	// Bandwidth is the rate at which the node can download from the bucket, in bytes per second.
	Bandwidth float64
	// Full reports that a link on the path is saturated, so that more requests would not be faster.
	Full bool
	// Horizon is how long before its use data should be requested. It is positive.
	Horizon time.Duration
	// RequestBytes is the size of a request for readahead. It divides the chunk size.
	RequestBytes int64
	// TransferTime is how long the body of such a request takes on an idle path. It is 0 if unknown.
	TransferTime time.Duration
	// Requests is how many such requests the node may have in flight.
	Requests int64
	// RelayRequests and RelayTurns are the longest and the shortest lookahead of a broadcast, counted in requests of
	// RequestBytes. Both are 0 unless relays are in use.
	RelayRequests, RelayTurns int64
	// RelayedBytes is the object's recent bytes that came through relays, minus those that came directly. It is never
	// negative, and is large while many nodes read the same data.
	RelayedBytes int64
	// Owned reports that this node fetches every chunk of the object from the origin itself.
	Owned bool
}

// RequestEnd rounds an offset up to the end of a request.
func (c Conditions) RequestEnd(off int64) int64 {
	return (off + c.RequestBytes - 1) / c.RequestBytes * c.RequestBytes
}

// A Hinter tells other nodes which of their chunks will be read soon.
type Hinter interface {
	// Hint has each other owner of a part of req.Span call [OwnerFetcher.FetchOwned], and returns
	// when they have. The span may cross chunks. Hint may skip blocks that a recent hint named. After
	// an error, some owners have not received the hint.
	Hint(ctx context.Context, req Request) error
	// OwnsAll reports whether this node owns every chunk of an object.
	OwnsAll(obj Object, id ObjectID) bool
}

// An OwnerFetcher loads a node's own chunks before they are requested.
type OwnerFetcher interface {
	// FetchOwned fetches the missing blocks of req.Span that this node owns, in order and with
	// req.Access. The span may cross chunks. FetchOwned returns when the last fetch has started, when
	// the node has no free space for more, or with the cause of ctx. Started fetches outlive ctx.
	FetchOwned(ctx context.Context, req Request) error
	// DeferCost records n origin bytes that could not be charged to a hint's [Request.Cost] because the hint failed.
	// They are charged to the next peers that receive blocks of the object, and forgotten once the object is not in
	// use.
	DeferCost(id ObjectID, n int64)
}
