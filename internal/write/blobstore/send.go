package blobstore

import (
	"cmp"
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/write/blobstore/replicapb"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/transfer"
)

const (
	// runBytes is the unit in which a file is sent. It amortizes the cost of a request.
	runBytes = transfer.MaxPushBytes
	// parallelRuns keeps 16 MiB of a file in flight, or 100 Gbit/s at a round trip of 1 ms.
	parallelRuns = 16
	// maxSending bounds the connections and buffers of a node's runs in flight.
	maxSending = 4 * parallelRuns
)

// ErrNoPeer reports that no other node can hold a second copy.
var ErrNoPeer = errors.New("no other node is available for a second copy")

// Peer returns the ID of the member that should hold the next file's second copy, or "" if there is none. In order of
// importance, it prefers a member that is healthy, and one in the same zone. To spread the load, it breaks ties by
// choosing the member whose ID follows this node's ID. It ignores racks: if all writers shared one, a preference for
// another rack would send all their copies to the same few nodes.
func (s *Store) Peer() (peer string) {
	if s.isDraining() {
		return ""
	}
	members := s.cfg.Members()
	self := member.Member{ID: s.cfg.Endpoint.Self()}
	for _, m := range members {
		if m.ID == self.ID {
			self = m
		}
	}
	best := 0
	for _, m := range members {
		if m.ID == self.ID || m.State != member.Alive || m.Draining {
			continue
		}
		rank := 0
		for _, worse := range []bool{
			!s.cfg.Health.Preferred(m.ID, health.Holder),
			m.Zone != self.Zone,
			m.ID < self.ID,
		} {
			rank *= 2
			if worse {
				rank++
			}
		}
		if peer == "" || rank < best || (rank == best && m.ID < peer) {
			peer, best = m.ID, rank
		}
	}
	return peer
}

// A Sender copies a staging file to a peer. It implements [staging.Observer], and like the file it
// is not safe for concurrent use.
type Sender struct {
	store            *Store
	prefixID, tenant string
	file             *staging.File
	current          *attempt // nil before the first write and after Keep
}

// NewSender returns a sender for f.
func (s *Store) NewSender(f *staging.File, prefixID, tenant string) *Sender {
	return &Sender{store: s, prefixID: prefixID, tenant: tenant, file: f}
}

// attempt returns the attempt in progress, which it starts if necessary.
func (s *Sender) attempt() *attempt {
	if s.current == nil {
		s.current = newAttempt(s.store, s.file.Draft(), s.tenant)
	}
	return s.current
}

// Changing implements [staging.Observer].
func (s *Sender) Changing(off, end int64) { s.attempt().stream.Changing(off, end) }

// Wrote implements [staging.Observer].
func (s *Sender) Wrote(off, end, size int64) { s.attempt().stream.Wrote(off, end, size) }

// Kept describes a blob that two nodes hold.
type Kept struct {
	ID, Peer, Sum string
}

// Keep stores the file as a blob on this node and on a peer, and returns when both copies are synced. The prefix must
// already exist on this node; see [Store.SaveSpec]. spec describes the prefix, and is passed to [Config.Accept] on the
// peer. Once the peer has all data, Keep calls deadline to get the [Blob.Deadline]. If Keep fails, the next call sends
// the whole file again, preferably to another peer.
func (s *Sender) Keep(ctx context.Context, spec []byte, deadline func() (time.Duration, error)) (k Kept, err error) {
	t := s.attempt()
	defer func() {
		if err != nil && t.peer != "" {
			s.store.cfg.Health.Bypass(t.peer, health.Holder)
		}
		if err != nil {
			s.Close(false)
		}
		t.stream.Stop()
		s.current = nil
	}()
	if err := t.stream.Flush(ctx, s.file.Size()); err != nil {
		return k, err
	}
	b := Blob{ID: t.id, Tenant: s.tenant, Size: s.file.Size()}
	b.Deadline, err = deadline()
	if err != nil {
		return k, err
	}
	trailer, sum := encodeSums(t.sums, b.Size)
	local := make(chan error)
	go func() { local <- s.store.keep(ctx, s.prefixID, b, s.file, trailer) }()
	req := &replicapb.KeepRequest{
		PrefixId:  s.prefixID,
		Spec:      spec,
		Id:        b.ID,
		Tenant:    []byte(b.Tenant),
		Deadline:  durationpb.New(b.Deadline),
		SizeBytes: b.Size,
		Sum:       sum,
	}
	_, err = s.store.client(t.peer).Keep(ctx, req, rpc.Timeout(keepTimeout))
	return Kept{b.ID, t.peer, sum}, cmp.Or(<-local, err)
}

// Drop deletes both copies of a blob that was never used, on a best-effort basis.
func (s *Sender) Drop(k Kept) {
	_ = s.store.Remove(s.prefixID, k.ID)
	req := &replicapb.DropRequest{PrefixId: s.prefixID, Id: k.ID}
	_, _ = s.store.client(k.Peer).Drop(context.Background(), req, rpc.Timeout(dropTimeout))
}

// Close cancels the transfer in progress, if any, and asks the peer to delete the partial copy.
func (s *Sender) Close(bool) {
	t := s.current
	if t == nil {
		return
	}
	s.current = nil
	t.stream.Stop()
	if t.started.Load() {
		s.Drop(Kept{ID: t.id, Peer: t.peer})
	}
}
