package writable

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestChooseCloseAction(t *testing.T) { synctest.Test(t, testChooseCloseAction) }

func testChooseCloseAction(t *testing.T) {
	dirty := state{content: contentChanged}
	log := func(key string, age time.Duration, deferred bool) state {
		e := extension{Log: true, Deferred: deferred, StoredAt: time.Now().Add(-age).UnixNano()}
		return state{extension: e, key: key, content: contentChanged, edit: editExtended}
	}
	for name, c := range map[string]struct {
		s                     state
		w                     writerState
		openerRemains, shared bool
		deferred              int64
		want                  closeAction
		err                   error
	}{
		"author":           {s: dirty, w: writerState{Stake: author}, want: storeNow},
		"no stake":         {s: dirty},
		"discarded":        {s: state{content: contentLost}, err: errDiscarded},
		"heir":             {s: dirty, openerRemains: true, want: leaveToOpener},
		"heir has written": {s: dirty, w: writerState{Stake: author}, openerRemains: true, want: storeNow},
		"heir of a checkpoint": {
			s: state{content: contentChanged, key: "a.pt"}, w: writerState{Stake: author}, openerRemains: true, want: leaveToOpener,
		},
		"failed fsync":          {s: dirty, w: writerState{SyncFailed: true}, err: errSyncFailed},
		"failed fsync, stored":  {w: writerState{SyncFailed: true}},
		"failed fsync of a log": {s: log("log", 0, false), w: writerState{SyncFailed: true}, want: storeNow},
		"lazy log":              {s: log("lazy", 0, false), want: leaveToTimer},
		"lazy log, due":         {s: log("lazy", time.Hour, false), want: storeNow},
		"one lazy log too many": {s: log("lazy", 0, false), deferred: maxDeferredStores, want: storeNow},
		"lazy log, counted":     {s: log("lazy", 0, true), deferred: maxDeferredStores, want: leaveToTimer},
		"last bystander":        {s: dirty, w: writerState{Stake: bystander}, err: errKilled},
		"bystander":             {s: dirty, w: writerState{Stake: bystander}, shared: true},
		"bystander, stored":     {w: writerState{Stake: bystander}},
	} {
		w := &writer{writerState: c.w}
		f := file{node: new(node), fs: &core{cfg: Config{LazyAppends: "lazy"}}}
		f.fs.deferredStores.Store(c.deferred)
		f.writers = []*writer{w}
		if c.shared {
			f.writers = append(f.writers, new(writer))
		}
		if got, err := f.chooseCloseAction(c.s, w, c.openerRemains); got != c.want || !errors.Is(err, c.err) {
			t.Errorf("%s: got %d, %v; want %d, %v", name, got, err, c.want, c.err)
		}
	}
}
