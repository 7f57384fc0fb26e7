package peer

import (
	"errors"
	"slices"

	"github.com/shardwell/shardwell/peer/transfer"
)

// A retry is the response to a failed request.
type retry uint8

const (
	retryNever       retry = iota // the member is not asked again
	retryCorrupt                  // it has been told of the bad block, and has dropped it if its own copy was damaged
	retryBusy                     // after a delay
	retryInterrupted              // to learn why its response ended
	retryIfLoaded                 // only after a timeout in a busy cluster
)

// retries records why one member has been asked again.
type retries struct {
	corrupt      []uint32 // blocks
	busy, stalls int
}

// choose decides whether to repeat a request that has failed with err. progressed says that it delivered a block, and
// hasTimeout that the fetch has a progress timeout of its own.
func (r *retries) choose(err error, progressed, hasTimeout bool) retry {
	bad, isCorrupt := errors.AsType[*transfer.CorruptError](err)
	interrupted := errors.Is(err, transfer.ErrUnreachable) || (errors.Is(err, transfer.ErrNoProgress) && hasTimeout)
	switch {
	case isCorrupt && !slices.Contains(r.corrupt, bad.Block):
		return retryCorrupt
	case errors.Is(err, transfer.ErrBusy) && r.busy < maxBusyRetries:
		return retryBusy
	case progressed && interrupted:
		// A response that has begun can report a failure only by closing the connection. The next one has the error
		// or the redirect. These retries need no limit, because each follows a new block.
		return retryInterrupted
	case r.stalls < maxStallRetries:
		return retryIfLoaded
	}
	return retryNever
}

// isDelayByMember reports whether the time that a failed request took was spent on the member, not on the origin.
func isDelayByMember(err error) bool {
	return errors.Is(err, transfer.ErrUnreachable) || errors.Is(err, transfer.ErrUnresponsive) ||
		errors.Is(err, transfer.ErrBusy) || errors.Is(err, errSlowMember)
}
