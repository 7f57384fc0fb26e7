package peer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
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
	Lender   chunk.BlockServer // blocks of this node
	Names    objstore.Metadata // names from this node's cache, or as their owner
	Members  Members
	Stats    *Stats          // shared with Peers; nil for one of its own
	Transfer *transfer.Stats // shared with the transfer client; nil likewise
	Security transfer.Security
	Plan     broadcast.Config         // whom to send to
	Owned    func(chunk.Request) bool // this node is the owner, as Peers.Owned says; nil: never
	Routes   Routes                   // as in Config
	Logger   *slog.Logger             // nil discards
	RingHash func() uint64            // of the present table, for Hello; may be nil
	Forget   ForgetFunc               // nil forgets nothing
	Status   StatusFunc               // nil says "{}"
	Keeper   Keeper                   // nil keeps nothing
	Tars     Tars                     // nil knows of no tar
	Lessor   Lessor                   // nil leases nothing
	Worker   Worker                   // nil does no work for others
	Bounds   transfer.ServerConfig    // MaxStreams and timeouts; the other fields are set here
	// Anew has what is on its way to this node of an object that it fills, and of a span if that is not empty, asked
	// for again. nil does nothing.
	Anew func(object chunk.ObjectID, s chunk.Span)
	// TellSlow tells a member that it takes less than this node could send, as Peers.TellSlow does; nil tells nobody.
	TellSlow func(ctx context.Context, member string, object chunk.ObjectID, rate float64) error
	// TakesLess asks a member whether little comes to it beside a rate, as Peers.TakesLess does. It is not nil if TellSlow is not.
	TakesLess func(ctx context.Context, member string, object chunk.ObjectID, rate float64) (bool, error)
	// TellNarrow tells a member which found this node slow that more comes from others, as Peers.TellNarrow does; nil tells nobody.
	TellNarrow func(ctx context.Context, member string, object chunk.ObjectID, rate float64) error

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
	gate   *gate
	sender atomic.Pointer[transfer.Server] // nil before Run
	slows  chan chunk.ObjectID             // for askAnew
	words  chan word                       // for sayWords
}

// Lags ends what this node sends to members that were sent here for an object that they fill:
// an owner found this node far behind others. It fits [Config].OnLag.
func (s *Server) Lags(object chunk.ObjectID) {
	if t := s.sender.Load(); t != nil {
		t.CutFills(object)
	}
}

// NewServer returns a Server; nothing listens before [Server.Run].
func NewServer(cfg ServerConfig) (*Server, error) {
	if cfg.Self == "" || cfg.Lender == nil || cfg.Names == nil || cfg.Members == nil {
		return nil, errors.New("peer server: ring id, lender, names or members are missing")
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
	if cfg.Anew == nil {
		cfg.Anew = func(chunk.ObjectID, chunk.Span) {}
	}
	if cfg.Grace == 0 {
		cfg.Grace = 3 * time.Second
	}
	if cfg.Bounds.Received == nil {
		cfg.Bounds.Received = cfg.Transfer.ReceivedBytes.Load
	}
	cfg.Plan.Self = cfg.Self
	if m, ok := cfg.Members.Lookup(cfg.Self); ok {
		cfg.Plan.Zone, cfg.Plan.Rack = m.Zone, m.Rack
	}
	s := &Server{cfg: cfg, slows: make(chan chunk.ObjectID, maxSlows), words: make(chan word, maxSlows), gate: &gate{geometry: cfg.Geometry, members: cfg.Members, stats: cfg.Stats, lender: cfg.Lender, log: cfg.Logger, owned: cfg.Owned,
		link: newLink(cfg.Bounds.Received, cfg.Transfer.SentBytes.Load), plan: broadcast.New(cfg.Plan)}}
	s.gate.anew, s.gate.routes = cfg.Anew, cfg.Routes
	return s, nil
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
	run("link", func() error { return s.gate.link.watch(ctx) })
	run("slow link", func() error { return s.askAnew(ctx) })
	run("words", func() error { return s.sayWords(ctx) })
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
	cfg.Self, cfg.Geometry, cfg.Lender, cfg.Gate = s.cfg.Self, s.cfg.Geometry, s.cfg.Lender, s.gate
	cfg.Stats, cfg.Logger = s.cfg.Transfer, s.cfg.Logger
	cfg.OnSlow, cfg.OnNarrow = s.slow, s.narrow
	cfg.TakesLess = func(rate float64) bool { return s.gate.link.takesLess(time.Now(), rate) }
	if s.cfg.TellSlow != nil {
		cfg.OnSlowTaker = s.foundSlow
	}
	server := transfer.NewServer(cfg)
	s.sender.Store(server)
	return server.HTTP()
}

func (s *Server) calls() *grpc.Server {
	g := grpc.NewServer(append(transfer.RPCServerOptions(s.cfg.Self),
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

// gate asks the plan, under its lock, and holds what it says against membership.
type gate struct {
	geometry chunk.Geometry
	members  Members
	stats    *Stats
	lender   chunk.BlockServer
	log      *slog.Logger
	owned    func(chunk.Request) bool
	routes   Routes // may be nil
	link     *link
	anew     func(object chunk.ObjectID, s chunk.Span)

	mu   sync.Mutex
	plan *broadcast.Plan // guarded by mu
}

// holder is a Lender that knows whether it has a block, and how many of a span.
type holder interface {
	Holds(obj chunk.Object, id chunk.ObjectID, block uint32) bool
	HeldOf(obj chunk.Object, id chunk.ObjectID, s chunk.Span) (blocks uint32)
	// Reading reports whether a reader has the object open.
	Reading(obj chunk.Object, id chunk.ObjectID) bool
}

// freshPart is the part of a chunk, one block in so many, that an owner may have and another one fetch it all the same.
const freshPart = 8

// relieve reports whether a node that fills an object is better served by others: this one is slow,
// and has not got all that is asked for, or sends slowly, and was named to the asker: others have it then, its owner for one. The owner
// itself has nobody else to ask.
func (g *gate) relieve(req transfer.Request) bool {
	now := time.Now()
	if !req.Background || !g.link.isSlow(now) {
		return false
	}
	if req.OnlyIfCached && !req.Settled && g.link.isNarrow(now) {
		return true
	}
	return g.lacks(req)
}

// lacks reports whether this node is known not to have all that is asked for.
func (g *gate) lacks(req transfer.Request) bool {
	h, ok := g.lender.(transfer.Holder)
	return ok && !h.HoldsAll(req.Object, req.ID, req.Span)
}

// owns reports whether this node is the owner by its ring table, however often the request was passed on.
func (g *gate) owns(req chunk.Request) bool {
	if req.Hops >= chunk.MaxHops {
		req.Hops, req.From = 0, "" // an owner that asks its vice stays the owner
	}
	return g.owned != nil && g.owned(req)
}

// minProbed is the size from which on objects are fetched in part by others for comparison, in chunks. What is on its way to
// the owner of such a chunk comes twice: 3 MiB at most in a cage, which are to be below a hundredth of the object.
const minProbed = 64

// isFresh reports whether a reader of this node wants a chunk, of which it has next to nothing but what the asker has, and owns
// the whole object, a large one: of one that many own each receives from the others, who would find it slow.
func (g *gate) isFresh(h holder, req transfer.Request) bool {
	last := g.geometry.Chunks(req.Object.Size) - 1
	if last+1 < minProbed {
		return false
	}
	for _, index := range [...]uint32{0, last / 2, last} { // that many are one node's own by chance hardly ever
		r := req.Request
		r.Span = g.geometry.ChunkSpan(req.Object.Size, index)
		if !g.owned(r) {
			return false
		}
	}
	whole := g.geometry.ChunkSpan(req.Object.Size, g.geometry.ChunkOf(req.Span.First))
	if req.Span.Count < whole.Count/2 || !h.Reading(req.Object, req.ID) {
		return false
	}
	held := h.HeldOf(req.Object, req.ID, req.Span)
	return held <= req.Span.Count/freshPart && h.HeldOf(req.Object, req.ID, whole)-held == whole.Count-req.Span.Count
}

// Admit implements transfer.Gate.
func (g *gate) Admit(ctx context.Context, req transfer.Request) transfer.Verdict {
	relieve := g.relieve(req)
	owned, passedOn := g.owns(req.Request), req.Hops >= chunk.MaxHops
	if relieve && (req.OnlyIfCached || !owned) {
		return transfer.Verdict{Refuse: fmt.Errorf("%w: and is slow", chunk.ErrNotCached)}
	}
	if req.OnlyIfCached {
		return transfer.Verdict{} // the asker was sent here, or asks what only we can know
	}
	if g.routes != nil && g.routes.Cut(req.Object.Origin) && g.lacks(req) {
		// The lender sends the asker on to a successor. Two who put one chunk's members in order would make them wait in a circle.
		return transfer.Verdict{}
	}
	ask := broadcast.Request{Chunk: broadcast.Chunk{Object: req.ID, Index: g.geometry.ChunkOf(req.Span.First)}, Span: req.Span,
		Member: req.From, Failed: req.Failed, Delegate: relieve && !req.Slow, Slow: req.Slow, Doubted: req.Doubted}
	if m, ok := g.members.Lookup(req.From); ok {
		ask.Zone, ask.Rack = m.Zone, m.Rack
	}
	// A slow owner names others also to its successor, which would else be as slow, or read the origin a second time.
	ask.ServeOnly = slices.Contains(req.Failed, transfer.AnyMember) && !(relieve && passedOn)
	ask.Delegate = ask.Delegate && !ask.ServeOnly
	ask.Reluctant = g.link.isSlow(time.Now())
	if ask.Fill = req.Fill; req.Near != "" {
		if m, ok := g.members.Lookup(req.Near); ok {
			ask.Near, ask.NearZone, ask.NearRack = m.ID, m.Zone, m.Rack
		}
	}
	if h, ok := g.lender.(holder); ok {
		ask.Blameless = len(req.Failed) > 0 && !h.Holds(req.Object, req.ID, req.Span.First)
		ask.Fresh = req.Background && owned && !passedOn && g.isFresh(h, req)
	}
	g.mu.Lock()
	wait := g.plan.Gather(time.Now(), ask)
	g.mu.Unlock()
	if wait > 0 && pause(ctx, wait) != nil {
		return transfer.Verdict{} // the asker has gone
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for {
		d := g.plan.Ask(time.Now(), ask)
		g.log.Debug("broadcast", "object", req.Object.URI(), "blocks", req.Span, "peer", req.From, "failed", req.Failed, "near", req.Near, "to", d.Redirect)
		if d.Redirect == "" {
			break
		}
		if d.Probe {
			g.link.probe(req.ID, req.From)
			g.anew(req.ID, req.Span) // in vain if this node has not begun
		}
		if _, ok := g.members.Lookup(d.Redirect); ok {
			g.stats.RedirectsGiven.Add(1)
			return transfer.Verdict{Redirect: d.Redirect, Lags: d.Lags}
		}
		g.plan.Leave(d.Redirect)
	}
	return transfer.Verdict{Done: func(err error) {
		g.mu.Lock()
		defer g.mu.Unlock()
		if err == nil {
			g.plan.Done(time.Now(), ask.Chunk, ask.Member)
		} else {
			g.plan.Failed(time.Now(), ask.Chunk, ask.Member)
		}
	}}
}
