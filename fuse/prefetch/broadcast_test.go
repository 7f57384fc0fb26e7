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
