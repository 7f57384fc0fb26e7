package process

import (
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/activity"
)

// fakeProcesses has a shell with the ID 1, and its children. Each has one thread.
type fakeProcesses struct {
	read    map[uint32]int64
	blocked chan struct{} // if set, counters waits for it
}

func (f *fakeProcesses) process(thread uint32) (uint32, error) { return thread, nil }

func (f *fakeProcesses) parent(id uint32) uint32 { return min(id-1, 1) }

func (f *fakeProcesses) counters(id uint32) (counters, error) {
	if f.blocked != nil {
		<-f.blocked
	}
	read, exists := f.read[id]
	if !exists {
		return counters{}, fs.ErrNotExist
	}
	return counters{read: read}, nil
}

func (f *fakeProcesses) exit(id uint32) {
	f.read[1] += f.read[id]
	delete(f.read, id)
}

func newFakeMeter() (*ReadMeter, *fakeProcesses, *int64) {
	total := new(int64)
	m := NewReadMeter(func(_ activity.Source, n int64) { *total += n })
	procs := &fakeProcesses{read: map[uint32]int64{1: 0}}
	m.proc = procs
	return m, procs, total
}

// Commands of a shell read all or the start of some files, and exit. Whenever the estimates happen, they add up to the
// bytes that were read without the daemon.
func TestEstimateFollowsWhatCommandsRead(t *testing.T) { synctest.Test(t, testCommands) }

func testCommands(t *testing.T) {
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		m, procs, got := newFakeMeter()
		var want, tolerance int64
		mayEstimate := func() {
			if random.IntN(4) == 0 {
				m.Estimate()
			}
		}
		for id := uint32(2); id < 10; id++ {
			if random.IntN(2) == 0 {
				m.Estimate()
				procs.read[1] += random.Int64N(1 << 30) // a command that reads something else
			}
			procs.read[id] = random.Int64N(1 << 30) // its libraries
			kind, readsHeaders := random.IntN(3), random.IntN(2) == 0
			isServed := kind == 0
			for range 1 + random.IntN(5) {
				size := 1<<20 + random.Int64N(1<<30)
				f := &OpenFile{Reader: m.Follow(id), Buffered: size}
				if kind == 1 {
					f.Passthrough[activity.FromPassthrough], f.Buffered = size, 0
				}
				m.Open(f)
				if readsHeaders {
					size = 100
				}
				for _, n := range []int64{size / 2, size - size/2} {
					procs.read[id] += n
					mayEstimate()
				}
				m.Close(f, isServed)
				mayEstimate()
				tolerance += counterUnit
				if !isServed {
					want += size
				}
			}
			procs.exit(id)
		}
		m.Estimate()
		if *got < want || *got > want+tolerance {
			t.Fatalf("seed %d: the estimate is %d, want %d", seed, *got, want)
		}
	}
}

func TestEstimateIsBoundedByTheOpenedFiles(t *testing.T) { synctest.Test(t, testBound) }

func testBound(t *testing.T) {
	m, procs, got := newFakeMeter()
	f := &OpenFile{Reader: m.Follow(1), Passthrough: Amounts{activity.FromPassthrough: 1 << 20}}
	for range 2 {
		m.Open(f)
		procs.read[1] += 1 << 30
		m.Estimate()
		m.Close(f, false)
	}
	m.Estimate()
	procs.read[1] += 1 << 30
	m.Estimate()
	if *got != 2<<20 {
		t.Errorf("the estimate is %d for two opens of 1 MiB", *got)
	}
}

func TestBlockedProcessDelaysFewOpens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, procs, _ := newFakeMeter()
		procs.blocked = make(chan struct{})
		start := time.Now()
		for range 100 {
			m.Follow(1)
		}
		if waited := time.Since(start); waited > maxOverdueWaits*maxFollowWait {
			t.Errorf("the opens have waited for %v", waited)
		}
		close(procs.blocked)
		synctest.Wait()
		if m.Follow(1) == nil {
			t.Error("the meter has not recovered")
		}
		for range 3 {
			time.Sleep(readerIdleTime)
			m.Estimate()
		}
		if len(m.readers)+len(m.threads) > 0 {
			t.Errorf("the meter remembers the idle %v and %v", m.readers, m.threads)
		}
	})
}

func TestCountersOfARealProcess(t *testing.T) {
	self := uint32(os.Getpid())
	before, err := procCounters{}.counters(self)
	if err != nil {
		t.Skip("the kernel has no I/O accounting:", err)
	}
	name := filepath.Join(t.TempDir(), "f")
	if err := os.WriteFile(name, make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	_, _ = os.ReadFile(name) // a failure shows in the counter
	after, _ := procCounters{}.counters(self)
	parent := procCounters{}.parent(self)
	if after.read-before.read < 1<<20 || after.read%counterUnit != 0 || int(parent) != os.Getppid() {
		t.Errorf("got %+v after %+v, and the parent %d", after, before, parent)
	}
}
