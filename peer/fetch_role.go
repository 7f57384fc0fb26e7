package peer

import "github.com/shardwell/shardwell/objstore/chunk"

// A role is the reason why this node fetches a chunk. Requests run from left to right, and can skip the middle roles:
//
//	reader -> relay -> forwarder -> owner or stand-in -> origin
type role uint8

const (
	// roleReader fetches for this node.
	roleReader role = iota
	// roleRelay fetches for a member that has chosen this node as its relay in a broadcast.
	roleRelay
	// roleForwarder was asked as the owner, but would not download the chunk itself. It can pass the request on once.
	roleForwarder
	// roleActingOwner is the owner, or the stand-in for one that is slow or has failed. It can ask other members only
	// for cached copies.
	roleActingOwner
)

// roleOf returns the role of the fetch that makes req. A fetch has a lower level than the request that it serves, so
// one that serves a request at levelRoot is a forwarder at most, and one that serves levelStandIn acts as the owner.
func roleOf(req chunk.Request) role {
	switch {
	case req.From == "":
		return roleReader
	case req.Level >= levelRoot:
		return roleRelay
	case req.Level > chunk.LevelOwner:
		return roleForwarder
	}
	return roleActingOwner
}
