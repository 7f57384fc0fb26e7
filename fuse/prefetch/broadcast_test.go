package prefetch

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestBlockedReaderJoinsABroadcast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := (&fakeFile{size: 1024 * mib}).open(t, Auto, "checkpoint")
		f.read(0, 12*mib)
		f.reader.mu.Lock()
		f.relayed = block
		f.reader.mu.Unlock()
		time.Sleep(time.Second)
		synctest.Wait()
		end := (1 + f.Conditions().RelayRequests) * stepBytes / block
		if !f.fetched[end-1] || f.fetched[end] {
			t.Errorf("fetched %d blocks, want the window to end at block %d", len(f.fetched), end)
		}
	})
}

func TestRelayFetchesBeyondTheLookahead(t *testing.T) {
	for _, relayed := range []int64{0, block} {
		synctest.Test(t, func(t *testing.T) {
			f := (&fakeFile{size: 1024 * mib, relayed: relayed}).open(t, Auto, "model.pt")
			f.reader.group.Bytes = f.size
			f.read(0, 12*mib)
			lead := f.toRelay.off + f.toRelay.n - int64(len(f.fetched))*block
			if got, want := lead >= 15*stepBytes, relayed > 0; got != want {
				t.Errorf("after %d relayed bytes, the relay is %d MiB ahead", relayed, lead/mib)
			}
		})
	}
}

// The links could carry 128 requests ahead of the reader. A slow reader gets only the 32 that keep the relays busy.
func TestBroadcastLookaheadFollowsTheReader(t *testing.T) {
	for pause, wantMiB := range map[time.Duration]int64{0: 1024, 100 * time.Millisecond: 256} {
		synctest.Test(t, func(t *testing.T) {
			f := (&fakeFile{size: 4096 * mib, relayed: block, originAllowance: 96}).open(t, Auto, "model.pt")
			f.reader.group.Bytes = f.size
			const readMiB = 1280
			for i := range int64(readMiB) {
				f.read(i*mib, mib)
				time.Sleep(pause)
				synctest.Wait() // the reader's timer also uses f
			}
			if got := int64(len(f.fetched))*block/mib - readMiB; got > wantMiB || got < wantMiB*7/8 {
				t.Errorf("%v per MiB: the lookahead is %d MiB, want about %d", pause, got, wantMiB)
			}
		})
	}
}

// On a fast link, the window is larger than a shard.
func TestBroadcastLooksBeyondTheNextShard(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := (&fakeFile{size: 64 * mib, relayed: block}).open(t, Auto, "model-00001-of-00008.safetensors")
		f.reader.group.OnOverrun = func(string, int64) {}
		f.read(0, 12*mib)
		want := (f.Conditions().RelayRequests-1)*stepBytes - f.size
		if got := f.reader.overrun; got < want {
			t.Errorf("requested %d MiB of the following shards, want at least %d", got/mib, want/mib)
		}
	})
}
