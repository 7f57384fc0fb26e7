package pinstore

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore/manifest"
)

const (
	repairInterval = 10 * time.Second
	verifyInterval = time.Hour
	// orphanTTL is how long an unreferenced file is kept. A manifest arrives before its pin.
	orphanTTL = 10 * time.Minute
)

// copyState records the maintenance of one manifest on this member.
type copyState struct {
	verified time.Time
	holders  []string // that last confirmed their copies
}

// Run repairs and deletes manifests until ctx is done.
func (s *Store) Run(ctx context.Context) {
	var states map[ref]copyState
	var orphans map[string]time.Time
	for {
		pinned := make(map[ref]copyState)
		for _, p := range s.cfg.Pins() {
			if _, done := pinned[p.Manifest]; !done && p.Manifest != (ref{}) {
				pinned[p.Manifest] = s.repair(ctx, p.Manifest, states[p.Manifest])
			}
		}
		states = pinned
		orphans = s.collect(pinned, orphans)
		if backoff.Sleep(ctx, repairInterval) != nil {
			return
		}
	}
}

// repair verifies or restores the local copy of a manifest and offers it to new holders.
func (s *Store) repair(ctx context.Context, r ref, state copyState) copyState {
	if time.Since(state.verified) > verifyInterval {
		state.verified = time.Now()
		if err := s.dir.verify(ctx, r); errors.Is(err, manifest.ErrCorrupt) {
			s.cfg.Logger.Warn("replacing damaged pin manifest", "file", fileName(r))
			s.dir.remove(fileName(r))
		}
	}
	self := s.cfg.Endpoint.Self()
	holders := s.holders(r)
	stored := s.dir.has(r)
	var err error
	switch {
	case !stored && slices.Contains(holders, self):
		_, err = s.download(ctx, r, self)
	case stored && !slices.Equal(holders, state.holders):
		_, err = s.distribute(ctx, r, holders)
		if err == nil {
			state.holders = holders
		}
	}
	if err != nil {
		s.cfg.Logger.Debug("cannot replicate pin manifest", "file", fileName(r), "error", err)
	}
	return state
}

// collect removes files that have been unreferenced for orphanTTL. It takes and returns the times at
// which files were first found unreferenced.
func (s *Store) collect(pinned map[ref]copyState, orphans map[string]time.Time) map[string]time.Time {
	keep := make(map[string]bool)
	for r := range pinned {
		keep[fileName(r)] = true
	}
	s.mu.Lock()
	maps.DeleteFunc(s.readers, func(r ref, _ *manifest.Reader) bool { return !keep[fileName(r)] })
	s.mu.Unlock()
	next := make(map[string]time.Time)
	for _, name := range s.dir.list() {
		switch since, known := orphans[name]; {
		case keep[name]:
		case !known:
			next[name] = time.Now()
		case time.Since(since) < orphanTTL:
			next[name] = since
		default:
			s.dir.remove(name)
		}
	}
	return next
}
