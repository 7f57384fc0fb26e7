package peer

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/broadcast"
)

const (
	// anewAfter is how long those who waited for this node have to ask others before it does.
	anewAfter = 300 * time.Millisecond
	maxSlows  = 16 // objects that wait for it, and members that are to be told something
)

// IsSlow reports whether this node, which fills an object, was found to have a slow link, and whose may be so instead, or is what sends slowly: that of the member which
// found it, or this node's own; "" after a probe. It fits [Config].Slow.
func (s *Server) IsSlow(object chunk.ObjectID) (slow bool, doubted string) {
	now, l := time.Now(), s.gate.link
	if now.UnixNano() < l.slow.Load() {
		if ok, by, rate := l.recovers(object, now); ok {
			l.slow.Store(0)
			if by.member != "" {
				s.tell(word{by.member, by.object, rate, s.cfg.TellNarrow})
			}
		}
	}
	l.widens(object, now)
	switch {
	case l.isNarrow(now):
		return true, s.cfg.Self
	case l.isSlow(now):
		return true, l.doubted()
	}
	return false, ""
}

// word is what a member is to be told of an object: a rate in bytes a second.
type word struct {
	member string
	object chunk.ObjectID
	rate   float64
	tell   func(ctx context.Context, member string, object chunk.ObjectID, rate float64) error
}

// tell has a member told, soon.
func (s *Server) tell(w word) {
	if w.tell == nil {
		return
	}
	select {
	case s.words <- w:
	default: // it is found again in a second
	}
}

// foundSlow has a member told, unless it is in another rack: the way there may be what is slow, and all of that rack share it.
// could and alone are as there. When as little leaves this node to several members, one after the other, it may be this node that sends
// slowly. It fits transfer.ServerConfig.OnSlowTaker.
func (s *Server) foundSlow(member string, object chunk.ObjectID, could, alone float64) {
	if !sameRack(s.cfg.Members, member, s.cfg.Self) {
		return
	}
	now, l := time.Now(), s.gate.link
	// Where others take the rest it is not this node: nor is who says so later believed, whom this node does not remember.
	if alone >= 0 && l.finds(member, alone, now) || l.isNarrow(now) {
		s.tell(word{member, object, could, s.isNarrow})
		return
	}
	s.tell(word{member, object, could, s.cfg.TellSlow})
}

// isNarrow asks one of them whether as little comes to it from everybody: then this node sends slowly.
func (s *Server) isNarrow(ctx context.Context, member string, object chunk.ObjectID, rate float64) error {
	yes, err := s.cfg.TakesLess(ctx, member, object, rate)
	if err == nil && s.gate.link.agrees(yes, time.Now()) {
		s.narrowed(object, rate)
	}
	return err
}

// sayWords tells members what they are to be told, one after the other.
func (s *Server) sayWords(ctx context.Context) error {
	for {
		select {
		case w := <-s.words:
			if err := w.tell(ctx, w.member, w.object, w.rate); err != nil {
				s.cfg.Logger.Debug("could not tell a peer how fast its link is", "peer", w.member, "error", err)
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// slow is told that a peer found this node to take less of an object than the peer could send, or than the origin sent
// the peer, which is rate, in bytes a second. If no more comes from others either, this node promises nothing to
// those who fill an object for a while: they get what it holds, and what it would have to fetch
// as the owner they are to fetch themselves; and it asks anew for what it is receiving, so that its owner sends it to who has time
// left. It fits transfer.ServerConfig.OnSlow.
func (s *Server) slow(member string, object chunk.ObjectID, rate float64) {
	now, l := time.Now(), s.gate.link
	if !l.takesLess(now, rate) {
		return
	}
	l.beside.Store(int64(rate))
	switch {
	case l.probed(object, member):
		l.doubts("", object, now)
	case now.UnixNano() >= l.slow.Load():
		l.doubts(member, object, now)
	}
	s.slowed(now, &l.slow, slowFor, object, rate)
}

// narrow is told that a member which this node found slow gets more from others: it is this node that sends slowly, whatever comes
// to it. It fits transfer.ServerConfig.OnNarrow.
func (s *Server) narrow(member string, object chunk.ObjectID, rate float64) {
	now, l := time.Now(), s.gate.link
	if l.sendsLittleSince(member, now) {
		s.narrowed(object, rate)
	}
}

// narrowed makes this node count as one that sends slowly for a while.
func (s *Server) narrowed(object chunk.ObjectID, rate float64) {
	now, l := time.Now(), s.gate.link
	l.narrows(object, now)
	s.slowed(now, &l.narrow, narrowFor, object, rate)
}

// slowed makes this node count as slow for a while.
func (s *Server) slowed(now time.Time, until *atomic.Int64, d time.Duration, object chunk.ObjectID, rate float64) {
	was := s.gate.link.isSlow(now)
	until.Store(max(until.Load(), now.Add(d).UnixNano()))
	if was {
		return
	}
	msg := "this node's link is slower than its peers'"
	if until == &s.gate.link.narrow {
		msg = "this node sends more slowly than its peers"
	}
	s.cfg.Logger.Info(msg, "object id", object, "peers' bytes/s", int64(rate))
	if t := s.sender.Load(); t != nil {
		t.CutAllFills(object)
	}
	select {
	case s.slows <- object:
	default: // many objects at once: streams of this one go on as they are
	}
}

// askAnew has objects asked for again for which this node was found slow, a little later: those who waited for this node have
// asked others by then, and these can be named to it. It does so once more when whoever found it slow can be named again: to
// a slow link a chunk is on its way for long, and would come from somebody who has others to feed.
func (s *Server) askAnew(ctx context.Context) error {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case now := <-tick.C:
			if object, ok := s.gate.link.trusts(now); ok {
				s.cfg.Anew(object, chunk.Span{})
			}
		case object := <-s.slows:
			if pause(ctx, anewAfter) == nil {
				s.cfg.Anew(object, chunk.Span{})
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// Elsewhere returns a member that has what is asked for, or gets it without this node, which
// is the owner, or "". delegate says that it is to get it from the origin. It fits [Config].Elsewhere.
func (s *Server) Elsewhere(req chunk.Request, failed []string) (member string, delegate bool) {
	g := s.gate
	g.mu.Lock()
	defer g.mu.Unlock()
	c := broadcast.Chunk{Object: req.ID, Index: g.geometry.ChunkOf(req.Span.First)}
	return g.plan.Elsewhere(time.Now(), c, req.Span, g.geometry.ChunkSpan(req.Object.Size, c.Index), failed, g.link.isSlow(time.Now()))
}
