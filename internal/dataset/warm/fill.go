package warm

import (
	"context"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm/fillpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/ring"
)

const (
	// fillDelay gives readers a head start and keeps short-lived mounts from causing a fill.
	fillDelay = 20 * time.Second
	// A complete pass is repeated to pick up new objects, and an incomplete one sooner.
	fillInterval      = time.Hour
	fillRetryInterval = 5 * time.Minute

	maxFills      = 1024 // in the cluster
	maxFillPasses = 2    // concurrent per coordinator; each keeps an object list in memory
	fillParallel  = 4    // chunks per member
)

// A series is the target of a background fill. Earlier builds also request fills of numbered files,
// which this one ignores: readers now have their owners load those.
type series struct {
	Dataset  evict.Dataset
	Numbered bool
	Suffix   string
}

// A filler coordinates the background fills that the ring assigns to this member.
type filler struct {
	cfg    *Config
	wanted *replicated.Set[series]
	slots  chan struct{}
}

func newFiller(cfg *Config) *filler {
	codec := replicated.NewKeyCodec(encodeSeries, decodeSeries)
	return &filler{
		cfg:    cfg,
		wanted: replicated.NewSet(cfg.Overlay, "fills", codec, maxFills, func() {}),
		slots:  make(chan struct{}, maxFillPasses),
	}
}

func encodeSeries(s series) *fillpb.Series {
	return &fillpb.Series{Dataset: evictpb.EncodeDataset(s.Dataset), Numbered: s.Numbered, Suffix: []byte(s.Suffix)}
}

func decodeSeries(m *fillpb.Series) series {
	return series{Dataset: evictpb.DecodeDataset(m.Dataset), Numbered: m.Numbered, Suffix: string(m.Suffix)}
}

// Fill has the owners load all of ds into free space at idle priority, until stop is called.
func (s *Service) Fill(ds evict.Dataset) (stop func()) { return s.filler.request(series{Dataset: ds}) }

func (f *filler) request(s series) (stop func()) {
	if err := f.wanted.Hold(s); err != nil {
		f.cfg.Logger.Warn("background fill postponed", "dataset", dataset.URI(s.Dataset), "error", err)
	}
	return sync.OnceFunc(func() { f.wanted.Release(s, replicated.ReleaseGrace) })
}

func (f *filler) run(ctx context.Context) error {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	running := make(map[series]context.CancelFunc)
	for backoff.Sleep(ctx, time.Second) == nil {
		assigned := make(map[series]bool)
		for _, lease := range f.wanted.Leases() {
			s := lease.Key
			assigned[s] = lease.Live(time.Now()) && !s.Numbered && f.coordinates(s)
			if assigned[s] && running[s] == nil {
				ctx, cancel := context.WithCancel(ctx)
				running[s] = cancel
				tasks.Go(func() { f.maintain(ctx, s) })
			}
		}
		for s, cancel := range running {
			if !assigned[s] {
				cancel()
				delete(running, s)
			}
		}
	}
	return nil
}

func (f *filler) coordinates(s series) bool {
	m := f.cfg.Policy.Layout.Ring.Current().Acting(ring.KeyOfName("fill", s.Dataset.Bucket, s.Dataset.Prefix, s.Suffix))
	return m != nil && m.ID == f.cfg.Policy.Self
}

// maintain repeats passes over s until ctx is done. A ring change brings the next pass forward.
func (f *filler) maintain(ctx context.Context, s series) {
	history := f.cfg.Policy.Layout.Ring
	schedule := pull.Schedule{FirstDelay: fillRetryInterval, MaxDelay: fillRetryInterval}
	var due time.Time
	var placement uint64
	for delay := fillDelay; backoff.Sleep(ctx, delay) == nil; delay = fillRetryInterval {
		if history.Current().Fingerprint() == placement && time.Now().Before(due) {
			continue
		}
		_ = pull.Reconcile(ctx, schedule, func(int) (pull.Verdict, error) { // fails only if ctx is done
			placement = history.Current().Fingerprint()
			complete, err := f.pass(ctx, s)
			if complete || ctx.Err() != nil {
				return pull.Converged, nil
			}
			f.cfg.Logger.Debug("background fill incomplete", "dataset", dataset.URI(s.Dataset), "error", err)
			return pull.RetryLater, nil
		})
		due = time.Now().Add(fillInterval)
	}
}

// pass lists s once and sends each owner its share. It reports whether an early retry is needless.
func (f *filler) pass(ctx context.Context, s series) (complete bool, err error) {
	select {
	case f.slots <- struct{}{}:
		defer func() { <-f.slots }()
	case <-ctx.Done():
		return false, ctx.Err()
	}
	group := f.cfg.Budget.Open(budget.Admin)
	defer group.Close()
	r := newResolver(f.cfg, group.Account(budget.Memory), func(Missing) {})
	r.notBefore = time.Now().Add(-fillInterval / 2)
	bucket := objstore.Bucket{Origin: s.Dataset.Origin, Name: s.Dataset.Bucket}
	all := func(string) bool { return true }
	if _, err := r.addMatching(ctx, bucket, objstore.ListRequest{Prefix: s.Dataset.Prefix}, all); err != nil {
		return false, err
	}
	p := &plan{cfg: f.cfg, layout: f.cfg.Policy.Layout, objects: &r.objects}
	a, err := p.assign()
	if err != nil {
		return false, err
	}
	complete = true
	d := dispatcher{
		plan:    p,
		request: pull.Request{Op: pull.Fill, Parallel: fillParallel},
		onBytes: func(string, int64, int64) {},
	}
	d.onPart = func(o outcome) {
		complete = complete && (o.reason == "" || o.reason == pull.NoSpace || o.reason.Permanent())
	}
	err = d.run(ctx, a)
	return complete && err == nil, err
}
