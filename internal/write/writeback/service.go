package writeback

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/writeback/writebackpb"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// appendTimeout affects only speed: after any failure, the caller updates the journal itself.
	appendTimeout = 5 * time.Second
	// settledTimeout is short because the response affects only speed.
	settledTimeout = time.Second
	// uploadTimeout lets a holder read the journal before it waits for the upload.
	uploadTimeout = 5 * uploadWait
)

// A server serves the requests of other nodes.
type server struct {
	writebackpb.UnimplementedWriteBackServer
	*Service
}

func (s *Service) peer(member string) writebackpb.WriteBackClient {
	return writebackpb.NewWriteBackClient(s.cfg.Endpoint.Conn(member))
}

func encodeChange(c journal.Change) *writebackpb.Change {
	m := &writebackpb.Change{
		Epoch:     []byte(c.Epoch),
		Base:      c.Base,
		Deadline:  durationpb.New(c.Deadline),
		Authentic: c.Authentic,
	}
	for _, op := range c.Ops {
		m.Ops = append(m.Ops, &writebackpb.Op{
			Kind:              writebackpb.Op_Kind(op.Kind),
			Id:                []byte(op.ID),
			Key:               []byte(op.Key),
			Node:              []byte(op.Node),
			TimeUnixNanos:     op.Time,
			Previous:          []byte(op.Previous),
			PreviousSizeBytes: op.PreviousSize,
			SizeBytes:         op.Size,
			Sum:               []byte(op.Sum),
			IsAppend:          op.IsAppend,
			From:              []byte(op.From),
			FromVersion:       []byte(op.FromVersion),
			After:             op.After,
			Done:              op.Done,
			Result:            []byte(op.Result),
			Expires:           durationpb.New(op.Expires),
			BlobId:            []byte(op.Blob.ID),
			BlobWriter:        []byte(op.Blob.Holders[0]),
			BlobPeer:          []byte(op.Blob.Holders[1]),
		})
	}
	return m
}

// decodeChange is the inverse of encodeChange. It fails for an unknown kind of operation.
func decodeChange(m *writebackpb.Change) (journal.Change, error) {
	c := journal.Change{
		Epoch:     string(m.GetEpoch()),
		Base:      m.GetBase(),
		Deadline:  m.GetDeadline().AsDuration(),
		Authentic: m.GetAuthentic(),
	}
	for _, op := range m.GetOps() {
		if uint32(op.Kind) > uint32(journal.RemoveDir) {
			return journal.Change{}, fmt.Errorf("%w: operation of kind %d", objstore.ErrInvalid, op.Kind)
		}
		c.Ops = append(c.Ops, journal.Op{
			Kind:         journal.Kind(op.Kind),
			ID:           string(op.Id),
			Key:          string(op.Key),
			Node:         string(op.Node),
			Time:         op.TimeUnixNanos,
			Previous:     string(op.Previous),
			PreviousSize: op.PreviousSizeBytes,
			Size:         op.SizeBytes,
			Sum:          string(op.Sum),
			IsAppend:     op.IsAppend,
			From:         string(op.From),
			FromVersion:  string(op.FromVersion),
			After:        op.After,
			Done:         op.Done,
			Result:       string(op.Result),
			Expires:      op.Expires.AsDuration(),
			Blob: journal.Blob{
				ID:      string(op.BlobId),
				Holders: [2]string{string(op.BlobWriter), string(op.BlobPeer)},
			},
		})
	}
	return c, nil
}
