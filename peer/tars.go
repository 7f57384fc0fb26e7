package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"math"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/peerpb"
	"github.com/shardwell/shardwell/peer/transfer"
)

// Limits of the tar index RPCs.
const (
	MaxTarIndexBytes = 64 << 20 // encoded size
	maxPushBytes     = 8 << 20  // index pushed to an owner; about 800,000 entries
	tarPartBytes     = 1 << 20
	// The owner sends heartbeats while it builds an index.
	tarIdleTimeout       = 20 * time.Second
	tarHeartbeatInterval = 4 * time.Second
)

// Tars is this node's store of tar indexes.
type Tars interface {
	// Encoded returns the encoded index of an archive, building it if needed.
	Encoded(ctx context.Context, obj chunk.Object) ([]byte, error)
	// Lacks reports whether the index would have to be built.
	Lacks(obj chunk.Object) bool
	// Keep stores an encoded index received from another member.
	Keep(obj chunk.Object, encoded []byte) error
}

// TarIndex fetches an archive's encoded index from its owner or a successor. It returns
// chunk.ErrNotCached if this node should build the index.
func (p *Peers) TarIndex(ctx context.Context, obj chunk.Object) ([]byte, error) {
	for m := range p.ownersOfTar(obj) {
		b, err := p.tarIndexOf(ctx, m, obj)
		switch {
		case err == nil:
			return b, nil
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case errors.As(err, new(*transfer.RemoteError)):
			return nil, err // the owner could not build it
		}
		p.cfg.Logger.Info("tar index request failed", "object", obj.URI(), "peer", m.ID, "error", err)
	}
	return nil, chunk.ErrNotCached
}

// ownersOfTar yields the available owner and successors of an archive that precede this node.
func (p *Peers) ownersOfTar(obj chunk.Object) iter.Seq[Member] {
	return func(yield func(Member) bool) {
		key := p.cfg.Ring.KeyOfBlocks(obj, obj.ID(), chunk.Span{Count: 1})
		for _, id := range p.cfg.Ring.Owners(key, nil) {
			if id == p.cfg.Self {
				return
			}
			if m, ok := p.cfg.Members.Lookup(id); ok && p.available(id) && !yield(m) {
				return
			}
		}
	}
}

// GiveTarIndex pushes an index to the archive's owner or a successor, unless that member has it
// already or it exceeds 8 MiB.
func (p *Peers) GiveTarIndex(ctx context.Context, obj chunk.Object, encoded []byte) error {
	if len(encoded) > maxPushBytes {
		return nil
	}
	give := func(m Member, index []byte) (lacks bool, err error) {
		err = p.connect(ctx, m, p.cfg.CallTimeout, func(ctx context.Context, c *memberConn) error {
			r, err := c.tars.KeepTarIndex(ctx, &peerpb.KeepTarIndexRequest{Object: obj.AppendBinary(nil), Index: index})
			lacks = r.GetLacks()
			return err
		})
		return lacks, err
	}
	var errs []error
	for m := range p.ownersOfTar(obj) {
		lacks, err := give(m, nil)
		if lacks && err == nil {
			_, err = give(m, encoded)
		}
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// tarIndexOf fetches the index from one member.
func (p *Peers) tarIndexOf(ctx context.Context, m Member, obj chunk.Object) (b []byte, err error) {
	ctx, monitor := p.startMonitor(ctx, &p.metadataLatency, source{Member: m}, chunk.Request{})
	defer monitor.stop()
	err = p.connect(ctx, m, math.MaxInt64, func(ctx context.Context, c *memberConn) error {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		idle := time.AfterFunc(tarIdleTimeout, func() { cancel(fmt.Errorf("peer %s sent nothing for %v", m.ID, tarIdleTimeout)) })
		defer idle.Stop()
		stream, err := c.tars.TarIndex(ctx, &peerpb.TarIndexRequest{Object: obj.AppendBinary(nil)})
		if err != nil {
			return err
		}
		for {
			r, err := stream.Recv()
			switch {
			case errors.Is(err, io.EOF):
				return nil
			case err != nil && context.Cause(ctx) != nil:
				return context.Cause(ctx)
			case err != nil:
				return err
			case len(b)+len(r.Part) > MaxTarIndexBytes:
				return fmt.Errorf("peer %s: tar index exceeds %d bytes", m.ID, MaxTarIndexBytes)
			}
			idle.Reset(tarIdleTimeout)
			b = append(b, r.Part...)
		}
	})
	return b, err
}

// tarServer implements the service in tars.proto.
type tarServer struct {
	peerpb.UnimplementedTarsServer
	cfg ServerConfig
}

var errNoTars = status.Error(codes.Unimplemented, "tar indexes are disabled on this member")

func (a *tarServer) KeepTarIndex(_ context.Context, r *peerpb.KeepTarIndexRequest) (*peerpb.KeepTarIndexReply, error) {
	a.cfg.Stats.CallsServed.Add(1)
	if a.cfg.Tars == nil {
		return nil, errNoTars
	}
	obj, err := chunk.ParseObject(r.Object)
	if err != nil {
		return nil, errMalformed
	}
	lacks := a.cfg.Tars.Lacks(obj)
	if lacks && len(r.Index) > 0 {
		if err := a.cfg.Tars.Keep(obj, r.Index); err != nil {
			return nil, status.Error(codes.InvalidArgument, validText(err.Error()))
		}
	}
	return &peerpb.KeepTarIndexReply{Lacks: lacks}, nil
}

func (a *tarServer) TarIndex(r *peerpb.TarIndexRequest, out grpc.ServerStreamingServer[peerpb.TarIndexReply]) error {
	a.cfg.Stats.CallsServed.Add(1)
	if a.cfg.Tars == nil {
		return errNoTars
	}
	obj, err := chunk.ParseObject(r.Object)
	if err != nil {
		return errMalformed
	}
	type result struct {
		b   []byte
		err error
	}
	ctx, cancel := context.WithCancel(out.Context())
	got := make(chan result, 1)
	go func() {
		b, err := a.cfg.Tars.Encoded(ctx, obj)
		got <- result{b, err}
	}()
	heartbeat := time.NewTicker(tarHeartbeatInterval)
	defer heartbeat.Stop()
	for {
		select {
		case x := <-got:
			cancel()
			if x.err != nil {
				return status.Error(codes.FailedPrecondition, validText(x.err.Error()))
			}
			for b := x.b; len(b) > 0; b = b[min(len(b), tarPartBytes):] {
				if err := out.Send(&peerpb.TarIndexReply{Part: b[:min(len(b), tarPartBytes)]}); err != nil {
					return err
				}
			}
			return nil
		case <-heartbeat.C:
			if err := out.Send(&peerpb.TarIndexReply{}); err != nil {
				cancel()
				<-got
				return err
			}
		}
	}
}
