package peer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/slow"
	"github.com/shardwell/shardwell/peer/transfer"
)

const (
	// maxRelayAttempts is the number of relays tried before a request goes to the owner.
	maxRelayAttempts = 3
	// maxEarlierOwners limits the round trips that precede an origin request.
	maxEarlierOwners = ring.MaxLikelyOwners
	// A busy member is retried maxBusyRetries times, with a delay that doubles from busyDelay.
	maxBusyRetries = 4
	busyDelay      = 200 * time.Millisecond
	// maxStallRetries is how often a member of a busy cluster is asked again after a timeout. With
	// the default timeouts, one retry leaves a third of a read's time for other members.
	maxStallRetries = 1
)

var (
	errOriginOutage = fmt.Errorf("%w: unreachable from this node and all peers tried", objstore.ErrUnavailable)
	errNoRelay      = errors.New("no usable relay")
)

// Fetch implements [chunk.Fetcher] by requesting the blocks from other members. It tries these sources in order:
//
//  1. The member that is offering the chunk, if any; see [Peers.SetSource].
//  2. A relay, if the chunk is hot (many nodes want it at once).
//  3. The owner and then its successors, stopping when this node is next in line.
//  4. Members that may have a cached copy.
//
// If blocks are still missing, Fetch returns [chunk.ErrNotCached], and the caller reads them from the origin. With
// req.Unshared, it does so as soon as an owner, and any member that it names, lacks them; see unshared.go.
//
// To prevent deadlocks, no request that Fetch sends has a higher [chunk.Level] than req. If req.OnlyIfCached is set,
// Fetch asks only for cached copies, starting with the owner.
//
// If deliver fails or an owner reports an origin error, Fetch returns that error without trying other members. It also
// stops once req.ProgressTimeout has passed without a block.
func (p *Peers) Fetch(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
	if req.Unshared && roleOf(req) == roleReader && !p.canDownload(req) {
		req.Unshared = false
	}
	f := p.newFetch(req, deliver)
	err := f.run(ctx)
	if local, ok := errors.AsType[*transfer.DeliverError](err); ok {
		return local.Err
	}
	if errors.Is(err, chunk.ErrNotCached) {
		f.noteStandIn()
	}
	return err
}

// canDownload reports whether this node reaches the origin of req, and is not excluded as slow.
func (p *Peers) canDownload(req chunk.Request) bool {
	return !p.originUnreachable(objstore.BucketOf(req.Object)) && p.slowOwner(p.cfg.Self, req) == nil
}

// FetchFromSlow is a last resort for blocks that the origin has failed to send. It requests cached copies from the
// members that [Peers.Fetch] avoids as slow. It returns [chunk.ErrNotCached] if some blocks are still missing.
func (p *Peers) FetchFromSlow(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
	f := p.newFetch(req, deliver)
	key := p.cfg.Ring.KeyOfBlocks(req.Object, req.ID, req.Span)
	for _, id := range slices.Concat(p.cfg.Ring.Owners(key, nil), f.replicas(), p.cfg.Ring.EarlierOwners(key, nil)) {
		m, ok := p.acquire(id)
		if !ok || id == p.cfg.Self || p.health.Slow.Find(id, slow.ScopeOf(req)) == nil {
			continue
		}
		// The caller's fetch is at the origin's level, so the request may not wait for any other fetch.
		if f.request(ctx, source{Member: m, level: chunk.LevelOrigin, onlyIfCached: true}) == nil {
			return nil
		}
	}
	return chunk.ErrNotCached
}

// A fetch is the state of one call to Fetch.
type fetch struct {
	p       *Peers
	req     chunk.Request
	role    role
	deliver chunk.Deliver
	owners  []string

	route       *objectRoute // nil if relays are not, or no longer, an option
	onAck       func()       // non-nil if other fetches wait for this one's first response
	have        []bool       // by block, relative to req.Span
	lastBlock   time.Time    // or the start of the fetch
	failed      []string     // members that failed as owner
	triedRelays []string
}

func (p *Peers) newFetch(req chunk.Request, deliver chunk.Deliver) *fetch {
	return &fetch{p: p, req: req, role: roleOf(req), deliver: deliver, owners: p.owners(req),
		have: make([]bool, req.Span.Count), lastBlock: time.Now()}
}

// ringOwner returns the chunk's owner even if it is excluded as slow, or "" if there is no owner.
func (f *fetch) ringOwner() string {
	owners := f.p.cfg.Ring.Owners(f.p.cfg.Ring.KeyOfBlocks(f.req.Object, f.req.ID, f.req.Span), nil)
	if len(owners) == 0 {
		return ""
	}
	return owners[0]
}

func (f *fetch) run(ctx context.Context) error {
	if f.req.OnlyIfCached {
		return f.fromCachedCopies(ctx, chunk.ErrNotCached)
	}
	if done, err := f.fromSource(ctx); done {
		return err
	}
	if len(f.path()) > 0 {
		var first bool
		f.route, first = f.p.routes.get(ctx, f.req.ID)
		if first {
			f.onAck = f.route.setReady
			defer f.acknowledged()
		}
		if f.route.Hot(int(f.req.Span.Count)) || f.screenedHot(ctx) {
			if err := f.fromRelays(ctx); err != errNoRelay {
				return err
			}
		}
	}
	done, err := f.fromOwners(ctx)
	f.acknowledged()
	if done {
		return err
	}
	return f.fromCachedCopies(ctx, err)
}

// fromSource requests the blocks from the member that is offering them, if there is one.
func (f *fetch) fromSource(ctx context.Context) (done bool, err error) {
	if f.p.sourceOf == nil {
		return false, nil
	}
	id := f.p.sourceOf(f.req)
	if id == "" || id == f.req.From {
		return false, nil
	}
	m, ok := f.p.acquire(id)
	if !ok {
		return false, nil
	}
	err = f.request(ctx, source{Member: m, level: chunk.LevelOwner, onlyIfCached: true})
	return err == nil || isLocal(ctx, err), err
}

// isSmall reports whether the object has only one block, so that no other fetch of it is waiting.
func (f *fetch) isSmall() bool { return f.req.Object.Size <= f.p.cfg.Geometry.BlockBytes }

func (f *fetch) acknowledged() {
	if f.onAck != nil {
		f.onAck()
	}
}

// fromOwners requests the blocks from the owner and its successors. It stops at this node, unless this node cannot
// reach the origin. If done is false, the caller should look for cached copies, and return err if it finds none.
func (f *fetch) fromOwners(ctx context.Context) (done bool, err error) {
	origin := objstore.BucketOf(f.req.Object)
	originUnreachable := false
	// If the requester chose this node as an owner, do not send the request back to it. If it chose this node as a
	// relay, it may be the successor that all other members use, and so may be asked.
	var delegator string
	if f.role == roleForwarder || f.role == roleActingOwner {
		delegator = f.req.From
	}
	mayForward := f.req.Level > chunk.LevelOwner // at that level, a fetch may start none on another node
	for _, id := range f.owners {
		if id == f.p.cfg.Self && !f.p.originUnreachable(origin) {
			break
		}
		// An owner sends requests to its successor only when it cannot reach the origin.
		originUnreachable = originUnreachable || id == delegator
		if id == f.p.cfg.Self || id == delegator || !mayForward {
			continue
		}
		m, ok := f.p.acquire(id)
		if !ok || f.p.slowOwner(id, f.req) != nil {
			continue
		}
		if id != f.owners[0] {
			f.p.stats.Failovers.Add(1)
		}
		err := f.fromOwner(ctx, m)
		if f.endsWith(ctx, err) {
			return true, f.fromNamedHolder(ctx, err)
		}
		originUnreachable = originUnreachable || errors.Is(err, chunk.ErrOriginUnreachable)
		f.failed = append(f.failed, id)
		f.logFailure(id, err)
	}
	if originUnreachable && f.p.originDegraded(origin) {
		return false, errOriginOutage
	}
	return false, chunk.ErrNotCached
}

// fromOwner requests the blocks from one owner and follows its redirect to the relay tree.
func (f *fetch) fromOwner(ctx context.Context, m Member) error {
	src := source{Member: m, level: min(f.req.Level, levelRoot), redirectable: f.route != nil}
	owner := f.ringOwner()
	src.standIn = m.ID != owner
	if f.p.slowOwner(owner, f.req) != nil {
		src.level = levelStandIn
	}
	err := f.request(ctx, src)
	if !src.redirectable {
		return err
	}
	redirect, ok := errors.AsType[*transfer.RedirectError](err)
	if !ok {
		f.route.Served()
		return err
	}
	f.p.coldFiles.reset()
	f.route.Confirm(int(f.req.Span.Count), redirect.RepeatedBlocks)
	if err := f.fromRelays(ctx); err != errNoRelay {
		return err
	}
	src.redirectable = false
	return f.request(ctx, src)
}

// A source is a member and the role in which it receives a request.
type source struct {
	Member
	level        chunk.Level
	redirectable bool
	onlyIfCached bool
	standIn      bool   // it replaces an owner or a relay that has failed
	upstream     string // for a relay, the member that it fetches from, or its own ID if it also owns the chunk
}

// request fetches all missing blocks from one member. It repeats a request after some kinds of failure.
func (f *fetch) request(ctx context.Context, src source) (err error) {
	defer func() { f.p.report(ctx, src.ID, err) }()
	var tried retries
	for {
		span := f.nextMissing()
		if span.Count == 0 {
			return nil
		}
		start := time.Now()
		progressed, err := f.attempt(ctx, src, span)
		if err == nil {
			continue
		}
		if isDelayByMember(err) {
			activity.From(ctx).Set(activity.Peers)
		}
		if ctx.Err() != nil || f.expired() {
			return err
		}
		switch tried.choose(err, progressed, f.req.ProgressTimeout > 0) {
		case retryCorrupt:
			bad, _ := errors.AsType[*transfer.CorruptError](err)
			tried.corrupt = append(tried.corrupt, bad.Block)
			f.p.report(ctx, src.ID, err)
			if !f.p.available(src.ID) { // the report may have been one too many
				return err
			}
		case retryBusy:
			f.acknowledged() // other fetches of the object need not wait for this delay
			if err := backoff.Sleep(ctx, backoff.Jitter(busyDelay<<tried.busy)); err != nil {
				return err
			}
			tried.busy++
		case retryInterrupted:
			continue
		case retryIfLoaded:
			if !f.p.timedOutUnderLoad(ctx, err, time.Since(start)) {
				return err
			}
			tried.stalls++
		case retryNever:
			return err
		}
	}
}

// timedOutUnderLoad reports whether a request failed only after a long wait in a busy cluster. Another
// member would then be no faster, and would repeat the work that this one has begun.
func (p *Peers) timedOutUnderLoad(ctx context.Context, err error, took time.Duration) bool {
	return outcomeOf(ctx, err) == health.Failed && took >= health.MinTimeout && p.health.Busy()
}

// attempt sends one request and reports whether it delivered a block.
func (f *fetch) attempt(ctx context.Context, src source, span chunk.Span) (progressed bool, err error) {
	req := transfer.Request{Request: f.req, Redirectable: src.redirectable,
		Acknowledge:  f.onAck != nil && !f.isSmall(),
		Unresponsive: f.p.health.Unresponsive(transfer.MaxUnresponsive)}
	req.Span = span
	req.Level = src.level
	req.OnlyIfCached = src.onlyIfCached
	if req.ProgressTimeout > 0 {
		req.ProgressTimeout = max(time.Millisecond, req.ProgressTimeout-time.Since(f.lastBlock))
	}
	select {
	case <-req.Promoted:
		req.Priority, req.Promoted = chunk.Demand, nil
	default:
	}
	if src.onlyIfCached {
		req.Access.Presigned = chunk.PresignedURL{}
	} else {
		req.Access = f.access(ctx)
	}
	ctx, m := f.p.startMonitor(ctx, &f.p.blockLatency, src, req.Request)
	defer m.stop()
	req.OnActivity = func() {
		m.member.Heard()
		f.acknowledged()
	}
	err = f.p.cfg.Transfer.Fetch(ctx, src.target(), req, func(b chunk.Block) error {
		m.step()
		m.pace.NoteCached(b.Route == chunk.RoutePeerCache)
		f.p.CountTransfer(src.ID, int64(len(b.Data)))
		// Its role may be the only sign of a broadcast for the relay of the first chunk, because the owner serves that
		// relay without a redirect.
		if src.isRelay() || f.role == roleRelay {
			b.Route = chunk.RouteRelay
			b.Relays = f.p.cfg.Members.ZoneSize(f.p.cfg.Self) - 1
		}
		if err := m.pace.Deliver(b, f.deliver); err != nil {
			return err
		}
		f.have[b.Index-f.req.Span.First] = true
		f.lastBlock = time.Now()
		progressed = true
		return nil
	})
	return progressed, err
}

// access returns the request's identity, with a fresh presigned URL if this node can sign one.
func (f *fetch) access(ctx context.Context) chunk.Access {
	o := f.req.Object
	bucket := objstore.Bucket{Origin: o.Origin, Name: o.Bucket}
	return f.p.presign(ctx, bucket, f.req.Access, func(by objstore.Presigner) (string, error) {
		return by.Presign(ctx, o.Key, o.ETag, presignTTL)
	})
}

// nextMissing returns the first run of undelivered blocks, or an empty span.
func (f *fetch) nextMissing() chunk.Span {
	first := slices.Index(f.have, false)
	if first < 0 {
		return chunk.Span{}
	}
	n := slices.Index(f.have[first:], true)
	if n < 0 {
		n = len(f.have) - first
	}
	return chunk.Span{First: f.req.Span.First + uint32(first), Count: uint32(n)}
}

// endsWith reports whether to ask no further member after this result of a request to a relay or an owner.
func (f *fetch) endsWith(ctx context.Context, err error) bool {
	readerDownloads := f.req.Unshared && errors.Is(err, chunk.ErrNotCached)
	return err == nil || isFinal(ctx, err) || f.expired() || readerDownloads
}

func (f *fetch) expired() bool {
	return f.req.ProgressTimeout > 0 && time.Since(f.lastBlock) >= f.req.ProgressTimeout
}

func (f *fetch) logFailure(id string, err error) {
	f.p.cfg.Logger.Log(context.Background(), levelOfFailure(err), "peer request failed",
		"object", f.req.Object.URI(), "blocks", f.req.Span, "peer", id, "error", err)
}

func (p *Peers) originUnreachable(origin objstore.Bucket) bool {
	return p.cfg.OriginHealth != nil && p.cfg.OriginHealth.Unreachable(origin)
}

func (p *Peers) originDegraded(origin objstore.Bucket) bool {
	return p.cfg.OriginHealth != nil && p.cfg.OriginHealth.Degraded(origin)
}

// isLocal reports whether the caller, rather than the peer, ended a request.
func isLocal(ctx context.Context, err error) bool {
	return ctx.Err() != nil || errors.As(err, new(*transfer.DeliverError))
}

// isFinal reports whether another member would fail in the same way.
func isFinal(ctx context.Context, err error) bool {
	if isLocal(ctx, err) {
		return true
	}
	// These classes depend on the member's version, clock and credentials.
	memberSpecific := errors.Is(err, objstore.ErrInvalid) || errors.Is(err, objstore.ErrClockSkew) ||
		errors.Is(err, objstore.ErrCredentials)
	if memberSpecific || !errors.As(err, new(*transfer.RemoteError)) {
		return false
	}
	return objstore.IsPermanent(err) || errors.Is(err, objstore.ErrThrottled) ||
		errors.Is(err, objstore.ErrUnavailable)
}
