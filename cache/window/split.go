package window

import (
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// trialTime exceeds maxBodyTime. It is short, because it multiplies the requests.
	trialTime = 500 * time.Millisecond
	// minSplitGain is how many times as fast as one response an object must arrive to be worth splitting its requests.
	// It is well above 1, because the last node that splits gains at the expense of the others.
	minSplitGain = 1.6
	// splitPause is how long requests remain whole after a failed trial.
	splitPause = time.Minute
)

// A splitTrial finds out whether split requests are of any use on a full link.
//
// Eight readers that share 40 MB/s get 5 MB/s each, just as if the origin limited each response. The difference shows
// only after splitting: if the total is the limit, an object arrives no faster than before. A full link alone does not
// prove that, because whole requests might leave most of it idle.
type splitTrial struct {
	receiving map[chunk.ObjectID]int // open streams that have had uncached blocks

	start, last time.Time     // of the trial and its latest block; start is zero between trials
	taken       time.Duration // sum over the objects of the time for which each was arriving
	unsplit     time.Duration // what their blocks take in one response each

	wholeUntil time.Time
}

// begin starts a trial, unless one is running or has recently failed.
func (t *splitTrial) begin(now time.Time) {
	if t.start.IsZero() && now.After(t.wholeUntil) {
		*t = splitTrial{receiving: t.receiving, start: now, last: now}
	}
}

// observe records an uncached block of s. interval is the time that a block takes in a single response.
func (t *splitTrial) observe(s *Stream, now time.Time, interval time.Duration) {
	objects := len(t.receiving)
	if !s.receiving {
		s.receiving = true
		t.receiving[s.Object]++
	}
	if t.start.IsZero() {
		return
	}
	t.taken += time.Duration(objects) * now.Sub(t.last)
	t.unsplit += interval
	t.last = now
	if now.Sub(t.start) < trialTime {
		return
	}
	t.start = time.Time{}
	if float64(t.unsplit) < minSplitGain*float64(t.taken) {
		t.wholeUntil = now.Add(splitPause)
	}
}

// remove records the end of s.
func (t *splitTrial) remove(s *Stream) {
	if !s.receiving {
		return
	}
	t.receiving[s.Object]--
	if t.receiving[s.Object] == 0 {
		delete(t.receiving, s.Object)
	}
}
