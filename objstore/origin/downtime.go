package origin

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// maxPastOutages bounds the outages that a node remembers for a bucket. Forgetting one only expires metadata
	// sooner.
	maxPastOutages = 64
	// A node saves its outages at this interval while one lasts. If it restarts within maxRestart of that, the time in
	// between counts as part of the outage.
	outageSaveInterval = 10 * time.Second
	maxRestart         = 10 * time.Minute

	outagesName     = "outages"
	maxOutagesBytes = 16 << 20
)

// A period is the time of one outage.
type period struct{ Start, End time.Time }

// downtime returns the outages of the bucket, oldest first. The last one ends now if an inquiry is running. It begins
// after the last response that a peer got, because the cluster saw changes until then.
func (s *bucketHealth) downtime() []period {
	if s.inquiry == nil {
		return s.past
	}
	return append(s.past[:len(s.past):len(s.past)], period{s.inquiry.peerAnswerAt, time.Now()})
}

// endOutage remembers the outage that is ending.
func (s *bucketHealth) endOutage() {
	all := s.downtime()
	s.past = all[max(0, len(all)-maxPastOutages):]
}

func (b bucketState) Uptime(t time.Time) time.Duration {
	b.h.mu.Lock()
	defer b.h.mu.Unlock()
	s := b.h.use(b.bucket)
	uptime := time.Since(t)
	if s.inquiry != nil {
		uptime = s.inquiry.peerAnswerAt.Sub(t)
	}
	for _, p := range s.past {
		uptime -= max(0, min(p.End.Sub(p.Start), p.End.Sub(t)))
	}
	return max(0, uptime)
}

// A StateStore keeps named files across restarts.
type StateStore interface {
	// ReadState returns os.ErrNotExist if the file was never written.
	ReadState(name string, maxBytes int64) ([]byte, error)
	WriteState(name string, data []byte) error
}

// savedOutages is the stored form of the outages of a bucket that is down.
type savedOutages struct {
	Origin, Bucket string
	Periods        []period
}

// Restore continues the outages during which the previous process stopped, so that the metadata that was valid when
// they began stays usable. It sends probes, which determine whether the origin is still down.
func (h *Health) Restore(state StateStore) {
	var saved []savedOutages
	data, err := state.ReadState(outagesName, maxOutagesBytes)
	if err == nil {
		err = json.Unmarshal(data, &saved)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		h.log.Warn("ignoring the saved outages", "error", err)
	}
	for _, o := range saved {
		if len(o.Periods) == 0 || time.Since(o.Periods[len(o.Periods)-1].End).Abs() > maxRestart {
			continue
		}
		o.Periods[len(o.Periods)-1].End = time.Now()
		b := objstore.Bucket{Origin: o.Origin, Name: o.Bucket}
		h.mu.Lock()
		h.use(b).past = o.Periods
		h.mu.Unlock()
		h.suspect(b)
	}
}

// Save keeps the current outages in state for [Health.Restore], until ctx is done.
func (h *Health) Save(ctx context.Context, state StateStore) {
	var hasSaved bool // the file names an outage
	if data, err := state.ReadState(outagesName, maxOutagesBytes); err == nil {
		hasSaved = string(data) != "null"
	}
	for running := true; running; {
		running = backoff.Sleep(ctx, outageSaveInterval) == nil
		saved := h.currentOutages()
		if len(saved) == 0 && !hasSaved {
			continue
		}
		hasSaved = len(saved) > 0
		data, _ := json.Marshal(saved) // fails only for years beyond 9999
		if err := state.WriteState(outagesName, data); err != nil {
			h.log.Warn("cannot save the outages", "error", err)
		}
	}
}

func (h *Health) currentOutages() (saved []savedOutages) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.buckets.Values() {
		if s.inquiry != nil {
			saved = append(saved, savedOutages{s.bucket.Origin, s.bucket.Name, s.downtime()})
		}
	}
	return saved
}
