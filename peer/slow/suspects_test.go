package slow

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/transfer"
)

// oneZone is a [Cluster] for a detector that runs no examination.
type oneZone struct{ Cluster }

func (oneZone) Lookup(id string) (transfer.Target, bool) { return transfer.Target{ID: id}, true }

// lateRequest returns a request to member "a" that has waited for a second. Its examination has begun, but never runs.
func lateRequest(upstream string) *Request {
	d := NewDetector(Config{
		Cluster:         oneZone{},
		PingsSlowerThan: func(time.Duration) bool { return false },
		Go:              func(func(context.Context)) {},
	})
	r := d.Begin(Source{Member: transfer.Target{ID: "a"}, Upstream: upstream}, chunk.Request{Span: chunk.Span{Count: 1}})
	time.Sleep(time.Second)
	r.Check()
	return r
}

func TestRelayOfItsOwnChunkIsExaminedAsAnOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for upstream, want := range map[string]bool{"": true, "a": true, "b": false} {
			if got := lateRequest(upstream).d.suspects.isExamined("a"); got != want {
				t.Errorf("upstream %q: examined as an owner = %v, want %v", upstream, got, want)
			}
		}
	})
}

func TestOnlyPassedTestsLengthenThePause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for undecided, want := range map[bool]time.Duration{true: undecidedPause, false: maxAcquittalTime} {
			late := lateRequest("")
			s := newSuspects()
			key := suspectKey{id: "a"}
			var pause time.Duration
			for range 10 {
				e := s.begin(key, late)
				e.tested = true
				e.undecided = undecided
				s.end(key, e)
				last, _ := s.acquitted.Get(key)
				pause = time.Until(last.until)
				time.Sleep(pause)
			}
			if pause < want/2 || pause > want {
				t.Errorf("undecided %v: the tenth pause is %v, want %v to %v", undecided, pause, want/2, want)
			}
		}
	})
}

func TestReadersRepeatTheirTestsAtDifferentTimes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		late := lateRequest("")
		key := suspectKey{id: "a"}
		times := map[time.Time]bool{}
		for range 10 {
			s := newSuspects()
			e := s.begin(key, late)
			e.tested = true
			s.end(key, e)
			last, _ := s.acquitted.Get(key)
			times[last.until] = true
		}
		if len(times) == 1 {
			t.Error("all readers pause until the same time")
		}
	})
}
