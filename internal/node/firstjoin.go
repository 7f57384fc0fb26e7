package node

import (
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

const (
	// firstJoinFile holds the time at which the node first ran under its ID, as a protobuf Timestamp.
	firstJoinFile     = "first-join"
	maxFirstJoinBytes = 64
)

// firstJoin returns the saved time of the node's first start. If there is none, it saves the current time. If the saved
// time is lost, new members merely cannot tell which chunks this node owned before it restarted.
func (n *Node) firstJoin() time.Time {
	saved := new(timestamppb.Timestamp)
	data, err := n.disks.ReadState(firstJoinFile, maxFirstJoinBytes)
	if err != nil || proto.Unmarshal(data, saved) != nil || saved.GetSeconds() <= 0 {
		saved = timestamppb.Now()
	}
	data, err = proto.Marshal(saved)
	if err == nil {
		err = n.disks.WriteState(firstJoinFile, data) // also if unchanged, for a new disk
	}
	if err != nil {
		n.log.Warn("cannot save the time of the first join", "error", err)
	}
	return saved.AsTime()
}
