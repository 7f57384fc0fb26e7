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
