package writeback

import (
	"fmt"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/writeback/writebackpb"
	"github.com/shardwell/shardwell/objstore"
)

func encodeOp(op *journal.Op) *writebackpb.Op {
	return &writebackpb.Op{
		Kind:              writebackpb.Op_Kind(op.Kind),
		Id:                []byte(op.ID),
		Key:               []byte(op.Key),
		Node:              []byte(op.Node),
		TimeUnixNanos:     op.Time,
		Previous:          []byte(op.Previous),
		PreviousSizeBytes: op.PreviousSize,
		SizeBytes:         op.Size,
		Sum:               []byte(op.Sum),
		LinkTarget:        []byte(op.LinkTarget),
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
	}
}

// decodeOp fails for an unknown kind of operation.
func decodeOp(m *writebackpb.Op) (journal.Op, error) {
	if m == nil || uint32(m.Kind) > uint32(journal.RemoveDir) {
		return journal.Op{}, fmt.Errorf("%w: unknown kind of operation", objstore.ErrInvalid)
	}
	return journal.Op{
		Kind:         journal.Kind(m.Kind),
		ID:           string(m.Id),
		Key:          string(m.Key),
		Node:         string(m.Node),
		Time:         m.TimeUnixNanos,
		Previous:     string(m.Previous),
		PreviousSize: m.PreviousSizeBytes,
		Size:         m.SizeBytes,
		Sum:          string(m.Sum),
		LinkTarget:   string(m.LinkTarget),
		IsAppend:     m.IsAppend,
		From:         string(m.From),
		FromVersion:  string(m.FromVersion),
		After:        m.After,
		Done:         m.Done,
		Result:       string(m.Result),
		Expires:      m.Expires.AsDuration(),
		Blob: journal.Blob{
			ID:      string(m.BlobId),
			Holders: [2]string{string(m.BlobWriter), string(m.BlobPeer)},
		},
	}, nil
}

func encodeChange(c journal.Change) *writebackpb.Change {
	m := &writebackpb.Change{
		Epoch:     []byte(c.Generation),
		Base:      c.Base,
		Deadline:  durationpb.New(c.Deadline),
		Authentic: c.Authentic,
	}
	for i := range c.Ops {
		m.Ops = append(m.Ops, encodeOp(&c.Ops[i]))
	}
	return m
}

func decodeChange(m *writebackpb.Change) (journal.Change, error) {
	c := journal.Change{
		Generation: string(m.GetEpoch()),
		Base:       m.GetBase(),
		Deadline:   m.GetDeadline().AsDuration(),
		Authentic:  m.GetAuthentic(),
	}
	for _, encoded := range m.GetOps() {
		op, err := decodeOp(encoded)
		if err != nil {
			return journal.Change{}, err
		}
		c.Ops = append(c.Ops, op)
	}
	return c, nil
}

func encodeStatus(s journal.Status) *writebackpb.Status {
	return &writebackpb.Status{
		Epoch:               []byte(s.Generation),
		Revision:            s.Revision,
		Clock:               durationpb.New(s.Clock),
		Leader:              []byte(s.Leader),
		Heartbeat:           s.Heartbeat,
		Health:              writebackpb.Status_Health(s.Health),
		Error:               []byte(s.Error),
		Authentic:           s.Authentic,
		First:               s.First,
		Head:                s.Head,
		End:                 s.End,
		PendingBytes:        s.PendingBytes,
		OldestTimeUnixNanos: s.OldestTime,
	}
}

func decodeStatus(m *writebackpb.Status) journal.Status {
	return journal.Status{
		Generation:   string(m.GetEpoch()),
		Revision:     m.GetRevision(),
		Clock:        m.GetClock().AsDuration(),
		Leader:       string(m.GetLeader()),
		Heartbeat:    m.GetHeartbeat(),
		Health:       journal.Health(m.GetHealth()),
		Error:        string(m.GetError()),
		Authentic:    m.GetAuthentic(),
		First:        m.GetFirst(),
		Head:         m.GetHead(),
		End:          m.GetEnd(),
		PendingBytes: m.GetPendingBytes(),
		OldestTime:   m.GetOldestTimeUnixNanos(),
	}
}

// convertAll converts between lists of strings and of byte slices.
func convertAll[To, From string | []byte](list []From) (converted []To) {
	for _, text := range list {
		converted = append(converted, To(text))
	}
	return converted
}

func encodeQuery(q journal.Query) *writebackpb.ViewRequest {
	return &writebackpb.ViewRequest{
		Keys:    convertAll[[]byte](q.Keys),
		Ids:     convertAll[[]byte](q.IDs),
		Blobs:   convertAll[[]byte](q.Blobs),
		History: []byte(q.History),
		Dir:     []byte(q.Dir),
		Scope:   writebackpb.ViewRequest_Scope(q.Scope),
		Node:    []byte(q.Node),
		Since:   q.Since,
		Before:  q.Before,
	}
}

// decodeQuery fails for an unknown scope.
func decodeQuery(m *writebackpb.ViewRequest) (journal.Query, error) {
	if uint32(m.Scope) > uint32(journal.WholeTree) {
		return journal.Query{}, fmt.Errorf("%w: scope %d", objstore.ErrInvalid, m.Scope)
	}
	return journal.Query{
		Keys:    convertAll[string](m.Keys),
		IDs:     convertAll[string](m.Ids),
		Blobs:   convertAll[string](m.Blobs),
		History: string(m.History),
		Dir:     string(m.Dir),
		Scope:   journal.Scope(m.Scope),
		Node:    string(m.Node),
		Since:   m.Since,
		Before:  m.Before,
	}, nil
}

func encodeView(v *journal.View) *writebackpb.ViewResponse {
	m := &writebackpb.ViewResponse{
		Status:      encodeStatus(v.Status),
		BytesBefore: v.BytesBefore,
		LastKey:     []byte(v.LastKey),
		Delay:       durationpb.New(v.Delay),
	}
	for i := range v.Entries {
		e := &v.Entries[i]
		m.Entries = append(m.Entries, &writebackpb.ViewResponse_Entry{Op: encodeOp(&e.Op), Position: e.Position})
	}
	return m
}

func decodeView(m *writebackpb.ViewResponse) (*journal.View, error) {
	v := &journal.View{
		Status:      decodeStatus(m.Status),
		BytesBefore: m.BytesBefore,
		LastKey:     string(m.LastKey),
		Delay:       m.Delay.AsDuration(),
	}
	for _, e := range m.Entries {
		op, err := decodeOp(e.GetOp())
		if err != nil {
			return nil, err
		}
		v.Entries = append(v.Entries, journal.Entry{Op: op, Position: e.Position})
	}
	return v, nil
}
