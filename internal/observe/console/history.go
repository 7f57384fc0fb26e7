package console

import (
	"maps"
	"time"
)

const (
	// A history covers five minutes, which is about 2 KiB.
	sampleInterval = 5 * time.Second
	historySamples = 61
	historyLength  = historySamples * sampleInterval
	// currentSamples is the number of samples behind a current figure. It matches the period of a verdict.
	currentSamples = 2
)

// rates holds amounts per second.
type rates struct {
	Origin, Peers int64 // bytes downloaded, including prefetching and warm-ups
	// Bytes that mounts returned to programs: in all, from this node's cache, and from the origin.
	Read, Local, Missed int64
	// Milliseconds in which mounts were in use, and the part that their processes waited.
	ActiveMillis, WaitedMillis int64
}

func (r *rates) fields() []*int64 {
	return []*int64{&r.Origin, &r.Peers, &r.Read, &r.Local, &r.Missed, &r.ActiveMillis, &r.WaitedMillis}
}

// add adds other, multiplied by factor.
func (r *rates) add(other rates, factor float64) {
	from := other.fields()
	for i, field := range r.fields() {
		*field += int64(factor * float64(*from[i]))
	}
}

// A history is the traffic of one daemon process.
type history struct {
	Node  string        // ID
	Run   uint64        // random; a restart begins another history
	Age   time.Duration // of the first sample. Unlike a time, it needs no synchronized clocks.
	Rates []rates       // newest first; never modified
}

// An archive holds the latest known version of each history until it is too old to show.
type archive map[uint64]archived

type archived struct {
	history
	sampled time.Time // on this node's clock
}

func (a archive) put(h history, now time.Time) {
	sampled := now.Add(-max(0, h.Age))
	if sampled.After(a[h.Run].sampled) {
		h.Rates = first(h.Rates, historySamples)
		a[h.Run] = archived{h, sampled}
	}
}

func (a archive) expire(now time.Time) {
	maps.DeleteFunc(a, func(_ uint64, h archived) bool { return now.Sub(h.sampled) > historyLength })
}

// list removes the expired histories and returns the others.
func (a archive) list(now time.Time) (all []history) {
	a.expire(now)
	for _, h := range a {
		h.Age = now.Sub(h.sampled)
		all = append(all, h.history)
	}
	return all
}

// A timeline is a sum of histories, newest first.
type timeline [historySamples]rates

func (t *timeline) add(h history) {
	missed := int(h.Age / sampleInterval)
	for i, sample := range first(h.Rates, max(0, historySamples-missed)) {
		t[missed+i].add(sample, 1)
	}
}

// A summary answers whether the cache is helping.
type summary struct {
	Now               rates
	Read, Saved       int64 // bytes in the whole timeline; Saved subtracts every download from the origin
	HitRatio, Waiting float64
}

func (t *timeline) summarize() (s summary) {
	s.Now = current(t[:])
	var total rates
	for _, sample := range t {
		total.add(sample, sampleInterval.Seconds())
	}
	s.Read = total.Read
	s.Saved = max(0, total.Read-total.Origin)
	s.HitRatio = 1 - float64(s.Now.Missed)/float64(max(1, s.Now.Read))
	s.Waiting = min(1, float64(s.Now.WaitedMillis)/float64(max(1, s.Now.ActiveMillis)))
	return s
}

// current returns the mean of the newest samples.
func current(samples []rates) (mean rates) {
	samples = first(samples, currentSamples)
	for _, sample := range samples {
		mean.add(sample, 1/float64(len(samples)))
	}
	return mean
}
