package window

// This file sizes the window during a broadcast. Package peer/broadcast explains the whole mechanism.

import "time"

const (
	// maxTurns is the size of the largest group of nodes that share a relay.
	maxTurns = 32
	// maxTurnsTime limits the transfer time of the chunks in flight, so that on a very slow link they still arrive
	// within the timeouts of peer requests.
	maxTurnsTime = time.Minute
	// maxOriginTime bounds the allowance for the origin. A broadcast fills the links, which slows every
	// response. Without a bound, that would enlarge the window and slow them further.
	maxOriginTime = 4 * time.Second
)

// A broadcastPath is what a node knows about the way of a broadcast's chunks.
type broadcastPath struct {
	relays     int           // other nodes that take turns
	minChunks  int64         // in flight, for a distant origin
	rate       float64       // chunks per second that arrive
	capacity   float64       // chunks per second that the link could carry
	originTime time.Duration // that a chunk may take to reach its owner
}

// relayTurns returns how many chunks in flight keep the links of all relays busy.
func relayTurns(relays int) int64 { return int64(max(MinRequests, min(relays*relays, maxTurns))) }

// broadcastChunks returns how many chunks of a broadcast a node keeps in flight, and how far ahead of its
// reader they may be. docs/design/broadcast.md explains the rule.
func broadcastChunks(p broadcastPath) (inFlight, ahead int64) {
	turns := min(relayTurns(p.relays), max(MinRequests, int64(p.capacity*maxTurnsTime.Seconds())))
	turns = max(turns, p.minChunks)
	covering := func(d time.Duration) int64 {
		return max(turns, int64(p.rate*min(d, maxOriginTime).Seconds()))
	}
	return covering(p.originTime), covering(2 * p.originTime)
}
