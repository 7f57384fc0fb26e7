package peer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/broadcast"
	"github.com/shardwell/shardwell/peer/peerpb"
	"github.com/shardwell/shardwell/peer/transfer"
)

// ServerConfig is what [NewServer] needs. Zero durations and counts mean the defaults.
type ServerConfig struct {
	Self     string // ring id of this node
	Version  string // of the program, for people
	Geometry chunk.Geometry
	Blocks   transfer.BlockStore
	Names    objstore.Metadata // names from this node's cache, or as their owner
	Members  Members
	Stats    *Stats          // shared with Peers; nil for one of its own
	Transfer *transfer.Stats // shared with the transfer client; nil likewise
	Security transfer.Security
	Peers    *Peers                // receives reports of unresponsive members; may be nil
	Routes   Routes                // as in Config
	Logger   *slog.Logger          // nil discards
	RingHash func() uint64         // of the present table, for Hello; may be nil
	Forget   ForgetFunc            // nil forgets nothing
	Status   StatusFunc            // nil says "{}"
	Keeper   Keeper                // nil keeps nothing
	Tars     Tars                  // nil knows of no tar
	Lessor   Lessor                // nil leases nothing
	Worker   Worker                // nil does no work for others
	Bounds   transfer.ServerConfig // MaxStreams and timeouts; the other fields are set here

	// Grace is how long streams under way may go on after Run's context ended,
	// default 3 s.
	Grace time.Duration
}

// ForgetFunc drops what this node knows of the names under a prefix and returns how
// many there were.
type ForgetFunc func(ctx context.Context, b objstore.Bucket, prefix string) (int, error)

// StatusFunc returns this node's own status as JSON.
type StatusFunc func(ctx context.Context) ([]byte, error)

// Server answers the other members on the peer port.
type Server struct {
	cfg    ServerConfig
	demand *broadcast.Demand
}

// NewServer returns a Server; nothing listens before [Server.Run].
func NewServer(cfg ServerConfig) (*Server, error) {
	if cfg.Self == "" || cfg.Blocks == nil || cfg.Names == nil || cfg.Members == nil {
		return nil, errors.New("peer server: Self, Blocks, Names and Members are required")
	}
	if err := cfg.Geometry.Validate(); err != nil {
		return nil, fmt.Errorf("peer server: %w", err)
	}
	if cfg.Stats == nil {
		cfg.Stats = new(Stats)
	}
	if cfg.Transfer == nil {
		cfg.Transfer = new(transfer.Stats)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Grace == 0 {
		cfg.Grace = 3 * time.Second
	}
	return &Server{cfg: cfg, demand: broadcast.NewDemand(cfg.Geometry)}, nil
}

// Run serves the peer port on l until ctx ends, and then for Grace what is under
// way. It closes l, and returns when every connection and goroutine has ended.
func (s *Server) Run(ctx context.Context, l net.Listener) error {
	port := transfer.NewPort(l, s.cfg.Security, s.cfg.Transfer)
	blocks := s.blocks()
	calls := s.calls()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	var errs []error
	run := func(what string, f func() error) {
		wg.Go(func() {
			err := f()
			if err != nil && ctx.Err() == nil && !errors.Is(err, net.ErrClosed) {
				mu.Lock()
				errs = append(errs, fmt.Errorf("peer port: %s: %w", what, err))
				mu.Unlock()
			}
			cancel()
		})
	}
	run("accept", func() error { return port.Run(ctx) })
	run("blocks", func() error {
		if err := blocks.Serve(port.HTTP1()); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})
	run("calls", func() error { return calls.Serve(port.HTTP2()) })
	<-ctx.Done()
	s.stop(blocks, calls)
	wg.Wait()
	return errors.Join(errs...)
}

func (s *Server) blocks() *http.Server {
	cfg := s.cfg.Bounds
	cfg.Self, cfg.Geometry, cfg.Blocks, cfg.Admit = s.cfg.Self, s.cfg.Geometry, s.cfg.Blocks, s.admit
	cfg.Stats, cfg.Logger = s.cfg.Transfer, s.cfg.Logger
	return transfer.NewServer(cfg).HTTP()
}

func (s *Server) calls() *grpc.Server {
	g := grpc.NewServer(append(transfer.RPCServerOptions(s.cfg.Self),
		grpc.ChainUnaryInterceptor(s.confirmUnresponsive),
		grpc.MaxRecvMsgSize(maxCallBytes), grpc.MaxSendMsgSize(maxCallBytes))...)
	peerpb.RegisterPeerServer(g, &answers{cfg: s.cfg})
	peerpb.RegisterWorkServer(g, &workAnswers{cfg: s.cfg})
	peerpb.RegisterTarsServer(g, &tarAnswers{cfg: s.cfg})
	return g
}

// stop lets both servers finish within Grace and then cuts what is left.
func (s *Server) stop(blocks *http.Server, calls *grpc.Server) {
	ctx, cancel := context.WithTimeout(context.Background(), s.cfg.Grace)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() {
		if blocks.Shutdown(ctx) != nil {
			blocks.Close()
		}
	})
	wg.Go(func() {
		stop := context.AfterFunc(ctx, calls.Stop)
		defer stop()
		calls.GracefulStop()
	})
	wg.Wait()
}

// admit tracks demand and redirects requests for hot chunks to the relay tree.
func (s *Server) admit(ctx context.Context, req transfer.Request) (transfer.Admission, error) {
	if s.cfg.Peers != nil {
		s.cfg.Peers.liveness.confirm(ctx, req.Unresponsive)
	}
	if req.OnlyIfCached {
		return nil, nil
	}
	c := broadcast.Chunk{Object: req.ID, Index: s.cfg.Geometry.ChunkOf(req.Span.First)}
	stream, repeated := s.demand.Admit(time.Now(), c, req.Span, req.From, req.Redirectable)
	if repeated > 0 && s.cfg.Peers != nil {
		s.cfg.Peers.routes.confirm(req.ID, repeated)
	}
	if stream == nil {
		s.cfg.Stats.RedirectsGiven.Add(1)
		return nil, &transfer.RedirectError{RepeatedBlocks: repeated}
	}
	return stream, nil
}
