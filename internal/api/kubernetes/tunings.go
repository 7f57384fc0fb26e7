package kubernetes

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/shardwell/shardwell/internal/api/kubernetes/tuningpb"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/peer/replicated"
)

const (
	maxTunings = 16384 // modified volumes in the cluster
	// tuningTTL is effectively unlimited, because settings must outlast any controller outage.
	tuningTTL = 100 * 365 * 24 * time.Hour
	// flushTimeout gives the neighbors time to write a change to disk.
	flushTimeout = 2 * time.Second
)

// An Update replaces the settings of a volume. It is ignored unless its Version is higher than the stored version. A
// zero Tuning removes the settings.
type Update struct {
	Volume  string
	Version int64
	Tuning  config.Tuning
}

type tuningEntry = replicated.Entry[string, config.Tuning]

// Tunings holds the settings of all volumes that were modified after their creation. Every node keeps a copy on disk.
// It is safe for concurrent use.
type Tunings struct {
	entries *replicated.Map[string, config.Tuning]
	changed chan struct{}

	updateMu sync.Mutex // makes a version check and its update atomic
}

// NewTunings returns a Tunings with the settings that the previous process saved. The caller must call Run.
func NewTunings(overlay *replicated.Overlay, state replicated.StateStore, log *slog.Logger) *Tunings {
	t := &Tunings{changed: make(chan struct{}, 1)}
	t.entries = replicated.NewMap(overlay, replicated.Config[string, config.Tuning]{
		Name:       "volumes",
		Codec:      replicated.NewCodec(encodeTuningItem, decodeTuningItem),
		MaxEntries: maxTunings,
		State:      state,
		Logger:     log,
		OnChange:   func([]tuningEntry) { t.commit() },
	})
	return t
}

func encodeTuningItem(volume string, t config.Tuning) *tuningpb.VolumeTuning {
	return &tuningpb.VolumeTuning{
		Volume:      volume,
		CachePolicy: t.CachePolicy,
		QuotaBytes:  t.QuotaBytes,
		Prefetch:    t.Prefetch,
	}
}

func decodeTuningItem(m *tuningpb.VolumeTuning) (string, config.Tuning) {
	return m.Volume, config.Tuning{CachePolicy: m.CachePolicy, QuotaBytes: m.QuotaBytes, Prefetch: m.Prefetch}
}

// Get returns the settings of a volume. They are zero if it was never modified.
func (t *Tunings) Get(volume string) config.Tuning { return t.entries.Get(volume).Value }

// Update stores updates on this node. They reach the other members asynchronously. It returns
// [replicated.ErrFull] if too many volumes have settings.
func (t *Tunings) Update(ctx context.Context, updates []Update) error {
	t.updateMu.Lock()
	defer t.updateMu.Unlock()
	var newer []tuningEntry
	for _, u := range updates {
		e := tuningEntry{Key: u.Volume, Value: u.Tuning, Version: u.Version}
		if u.Tuning != (config.Tuning{}) {
			e.TTL = tuningTTL
		}
		if u.Version > t.entries.Get(u.Volume).Version {
			newer = append(newer, e)
		}
	}
	if len(newer) == 0 {
		return nil
	}
	if err := t.entries.Set(newer...); err != nil {
		return fmt.Errorf("%w: at most %d volumes can be modified: delete unused claims", err, maxTunings)
	}
	t.commit()
	t.entries.Flush(ctx, flushTimeout)
	return nil
}

// commit saves the settings and wakes Run.
func (t *Tunings) commit() {
	t.entries.Save()
	select {
	case t.changed <- struct{}{}:
	default:
	}
}

// Run replicates the settings and calls apply after they change, until ctx is done.
func (t *Tunings) Run(ctx context.Context, apply func(context.Context)) {
	var replication sync.WaitGroup
	defer replication.Wait()
	replication.Go(func() { t.entries.Run(ctx) })
	for {
		select {
		case <-t.changed:
			apply(ctx)
		case <-ctx.Done():
			return
		}
	}
}
