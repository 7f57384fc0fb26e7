package node

import (
	"context"
	"math"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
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

// savedStampsSince returns the node's own [member.Member.StampsSince].
func (n *Node) savedStampsSince() time.Time {
	now := time.Now()
	since := n.savedTime(stampsFile, now)
	if since.UnixNano() == math.MaxInt64 { // version 0.8 saves this until it begins to use stamps
		n.saveTime(stampsFile, now)
		return now
	}
	return since
}

// adoptStamps makes the cluster's earliest [member.Member.StampsSince] the node's own, until ctx is done. The versions
// of files then stay the same when the oldest node leaves.
func (n *Node) adoptStamps(ctx context.Context) {
	for {
		select {
		case <-n.cluster.StampsChanged():
		case <-ctx.Done():
			return
		}
		if since := n.cluster.StampsSince(); since.Before(n.cluster.ownStampsSince) {
			n.cluster.ownStampsSince = since
			n.saveTime(stampsFile, since)
			_ = n.cluster.Group.SetStampsSince(ctx, since.UnixNano()) // it takes effect even after a timeout
		}
	}
}
