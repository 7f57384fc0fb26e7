package peer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/hedge"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/slow"
	"github.com/shardwell/shardwell/peer/transfer"
)

// maxWitnesses is the number of witnesses: members whose response times show whether the whole cluster is busy. With
// only one, a second failed member would look like a fault of this node.
const maxWitnesses = 3

// Peers is the client for the rest of the cluster. It implements chunk.Fetcher and
// objstore.MetadataSource, and returns chunk.ErrNotCached when this node should use the origin. It is
// safe for concurrent use.
type Peers struct {
	cfg       Config
	stats     Stats
	health    *health.Table
	detector  *slow.Detector
	calls     *connPool
	routes    *objectRoutes
	coldFiles coldRun
	hints     *sentHints
	holders   func(chunk.Request) []string // see SetHolders; may be nil
	sourceOf  func(chunk.Request) string   // see SetSource; may be nil
	surveyed  sync.Map                     // member IDs by chunk.ObjectID; see Survey
	stoodIn   sync.Map                     // a time.Time by member ID; see StandsInFor

	downloaders *downloaders

	blockLatency, metadataLatency hedge.Estimator
}

// New returns a Peers, which the caller must close. It fails only if [Config.Validate] rejects cfg.
func New(cfg Config) (*Peers, error) {
	cfg.setDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	p := &Peers{cfg: cfg, calls: newConnPool(cfg), routes: newObjectRoutes(), hints: newSentHints()}
	p.downloaders = newDownloaders()
	p.health = health.New(health.Config{
		Ping: p.ping, Witnesses: p.witnesses, MaxTimeout: cfg.CallTimeout / 3, Exclusions: &p.stats.BreakerOpens,
	})
	p.detector = slow.NewDetector(slow.Config{
		Geometry: cfg.Geometry, Cluster: detectorView{p}, Transfer: cfg.Transfer, Table: &p.health.Slow,
		Logger: cfg.Logger, PingsSlowerThan: p.health.SlowerThan, Sleep: cfg.Sleep, Go: p.health.Go,
	})
	return p, nil
}

// Stats returns the live counters.
func (p *Peers) Stats() *Stats { return &p.stats }

// Health returns this node's table of the members to avoid.
func (p *Peers) Health() *health.Table { return p.health }

// Close stops background probes and closes RPC connections and idle block connections. It returns
// the errors of closing the RPC connections.
func (p *Peers) Close() error {
	p.health.Close()
	p.cfg.Transfer.Close()
	return p.calls.close()
}

func (p *Peers) ping(ctx context.Context, id string) error {
	m, ok := p.cfg.Members.Lookup(id)
	if !ok || id == p.cfg.Self {
		return health.ErrNotMember
	}
	return p.cfg.Transfer.Ping(ctx, m.target())
}

// Push sends data to the member with the given ID; see [transfer.Client.Push]. If that member is not alive, the error
// matches [health.ErrNotMember].
func (p *Peers) Push(ctx context.Context, id string, data transfer.Push) error {
	m, ok := p.cfg.Members.Lookup(id)
	if !ok {
		return fmt.Errorf("member %s: %w", id, health.ErrNotMember)
	}
	if err := p.cfg.Transfer.Push(ctx, m.target(), data); err != nil {
		return err
	}
	p.CountTransfer(id, data.Size)
	return nil
}

// CountTransfer adds bytes to Stats.CrossZoneBytes if the member with the given ID is in another zone. Only the node
// that starts a transfer should count it.
func (p *Peers) CountTransfer(id string, bytes int64) {
	self, _ := p.cfg.Members.Lookup(p.cfg.Self)
	other, ok := p.cfg.Members.Lookup(id)
	if ok && other.Zone != self.Zone {
		p.stats.CrossZoneBytes.Add(bytes)
	}
}

// witnesses returns up to maxWitnesses other members. The choice depends only on this node's ID, so each member is a
// witness for only a few nodes, and their connections can stay open.
func (p *Peers) witnesses() []string {
	ids := p.cfg.Ring.NameOwners(p.cfg.Ring.KeyOfName(p.cfg.Self), nil)
	ids = slices.DeleteFunc(ids, func(id string) bool { return id == p.cfg.Self })
	return ids[:min(len(ids), maxWitnesses)]
}

// detectorView implements [slow.Cluster].
type detectorView struct{ p *Peers }

func (v detectorView) Lookup(id string) (transfer.Target, bool) {
	self, _ := v.p.cfg.Members.Lookup(v.p.cfg.Self)
	m, ok := v.p.cfg.Members.Lookup(id)
	return m.target(), ok && m.Zone == self.Zone
}

func (v detectorView) Neighbors(choice int) (neighbors []transfer.Target) {
	cfg := &v.p.cfg
	key := cfg.Ring.KeyOfName(cfg.Self + strings.Repeat("+", choice%maxWitnesses))
	for _, id := range cfg.Ring.Owners(key, nil) {
		if m, ok := v.p.acquire(id); ok && id != cfg.Self {
			neighbors = append(neighbors, m.target())
		}
	}
	return neighbors
}

func (v detectorView) Idle(id string) time.Duration { return v.p.health.Member(id).Idle() }

func (v detectorView) IsStriped(req chunk.Request) bool { return v.p.isStriped(req.Object, req.ID) }

// outcomeOf classifies the result of a request.
func outcomeOf(ctx context.Context, err error) health.Outcome {
	var deliver *transfer.DeliverError
	var remote *transfer.RemoteError
	switch {
	case err == nil || errors.As(err, new(*transfer.RedirectError)):
		return health.Succeeded
	case errors.As(err, &deliver), errors.Is(err, errSlowMember), errors.Is(err, transfer.ErrUnresponsive):
		return health.Unknown // the monitor has recorded its verdict
	case errors.Is(err, chunk.ErrCorrupt):
		return health.Corrupt
	case ctx.Err() != nil:
		return health.Unknown
	case errors.Is(err, transfer.ErrMalformed), errors.Is(err, transfer.ErrUnauthorized):
		return health.Faulty
	case errors.As(err, &remote):
		switch {
		case errors.Is(err, transfer.ErrMisdirected):
			return health.Faulty
		case errors.Is(err, transfer.ErrRemote):
			return health.Failed
		}
		return health.Succeeded // the error concerns the object
	}
	return health.Failed // includes ErrNoProgress, which a slow origin can cause
}

// report records the result of a request in the health table.
func (p *Peers) report(ctx context.Context, id string, err error) {
	p.health.Report(id, outcomeOf(ctx, err))
}

// SetHolders sets the function that finds extra copies of a requested chunk, such as replicas. holders must return the
// IDs of the members that have a copy, other than the owner. Fetch tries these members before it falls back to the
// origin. Call SetHolders before the first fetch.
func (p *Peers) SetHolders(holders func(chunk.Request) []string) { p.holders = holders }

// SetSource sets the function that finds the source of a requested chunk: a member that has asked this node to pull the
// chunk from it. sourceOf must return that member's ID, or "" if there is none. Fetch asks the source first, because
// the owner may not have the chunk yet. Call SetSource before the first fetch.
func (p *Peers) SetSource(sourceOf func(chunk.Request) string) { p.sourceOf = sourceOf }
