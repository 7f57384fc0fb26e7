package admin

import (
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/internal/observe/admin/adminpb"
)

// EncodeTransfer returns the message for v.
func EncodeTransfer(v Transfer) *adminpb.Transfer {
	return &adminpb.Transfer{
		Id:         v.ID,
		Uri:        []byte(v.URI),
		Size:       v.Size,
		Cached:     v.Cached,
		Received:   v.Received,
		FromOrigin: v.FromOrigin,
		Sent:       v.Sent,
		Duration:   durationpb.New(v.Duration),
		Idle:       durationpb.New(v.Idle),
		Rate:       v.Rate,
	}
}

// DecodeTransfer is the inverse of [EncodeTransfer]. It does not validate m.
func DecodeTransfer(m *adminpb.Transfer) Transfer {
	return Transfer{
		ID:         m.GetId(),
		URI:        string(m.GetUri()),
		Size:       m.GetSize(),
		Cached:     m.GetCached(),
		Received:   m.GetReceived(),
		FromOrigin: m.GetFromOrigin(),
		Sent:       m.GetSent(),
		Duration:   m.GetDuration().AsDuration(),
		Idle:       m.GetIdle().AsDuration(),
		Rate:       m.GetRate(),
	}
}
