package node

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/shardwell/shardwell/peer/cluster"
)

// The files that hold a time, as a protobuf Timestamp.
const (
	// firstJoinFile holds the time at which the node first ran under its ID. If it is lost, new members merely cannot
	// tell which chunks this node owned before it restarted.
	firstJoinFile = "first-join"
	// stampsFile holds the node's [member.Member.StampsSince].
	stampsFile   = "stamps-since"
	maxTimeBytes = 64
)

// maxRejoinTime exceeds the time for which a restarted node without --join is alone.
const maxRejoinTime = 5 * time.Minute

// savedTime returns the time in a file. If there is none, it saves initial.
func (n *Node) savedTime(file string, initial time.Time) time.Time {
	saved := new(timestamppb.Timestamp)
	data, err := n.disks.ReadState(file, maxTimeBytes)
	if err != nil || proto.Unmarshal(data, saved) != nil || saved.GetSeconds() <= 0 {
		saved = timestamppb.New(initial)
	}
	n.saveTime(file, saved.AsTime()) // also if unchanged, for a new disk
	return saved.AsTime()
}

func (n *Node) saveTime(file string, t time.Time) {
	data, err := proto.Marshal(timestamppb.New(t))
	if err == nil {
		err = n.disks.WriteState(file, data)
	}
	if err != nil {
		n.log.Warn("cannot save a time in the cache directory", "file", file, "error", err)
	}
}

// adoptStamps begins to use stamps once all members support them. It makes the cluster's earliest time the node's own,
// until ctx is done. The versions of files then stay the same when the oldest node leaves.
func (n *Node) adoptStamps(ctx context.Context) {
	for {
		select {
		case <-n.cluster.StampsChanged():
		case <-ctx.Done():
			return
		}
		mayBegin := n.cluster.StampsMayBegin()
		since := nextStampsSince(n.cluster.ownStampsSince, n.cluster.StampsSince(), mayBegin, time.Now())
		if !since.Equal(n.cluster.ownStampsSince) {
			n.cluster.ownStampsSince = since
			n.saveTime(stampsFile, since)
			_ = n.cluster.Group.SetStampsSince(ctx, since.UnixNano()) // it takes effect even after a timeout
		}
	}
}

// nextStampsSince returns the time that a node advertises instead of own. earliest and mayBegin describe the cluster.
func nextStampsSince(own, earliest time.Time, mayBegin bool, now time.Time) time.Time {
	notBegun := time.Unix(0, cluster.StampsNotBegun)
	isUpgrading := earliest.IsZero() && !mayBegin
	switch {
	case mayBegin && own.Equal(notBegun):
		return now
	case isUpgrading && now.Sub(own) < maxRejoinTime:
		// The node has begun before its cluster found it again. What is cached until the upgrade ends must stay valid.
		return notBegun
	case !earliest.IsZero() && earliest.Before(own):
		return earliest
	}
	return own
}
