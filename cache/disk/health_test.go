package disk

import (
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestHealth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h health
		expect := func(what string, want State) {
			t.Helper()
			if got := h.State(); got != want {
				t.Errorf("%s: %v, want %v", what, got, want)
			}
		}
		expect("at first", Normal)
		h.fail()
		h.fail()
		expect("after two failures", Normal)
		h.fail()
		expect("after three", Unstable)
		time.Sleep(pointsHalfLife)
		expect("after a while", Normal)
		for range 200 { // one failure in ten seconds, for half an hour
			h.fail()
			time.Sleep(10 * time.Second)
		}
		if h.State() == Down {
			t.Error("infrequent failures marked the disk down")
		}
		for range 30 {
			h.fail()
		}
		expect("after a burst of failures", Down)
		time.Sleep(time.Hour)
		expect("an hour later, without a probe", Down)
		h.revive()
		expect("after a probe", Unstable)
		time.Sleep(time.Hour)
		expect("long after", Normal)
	})
}

func TestDiskFailureAndRecovery(t *testing.T) {
	var broken atomic.Bool
	cfg := testConfig(t.TempDir())
	cfg.FS = &faultFS{FS: OS{}, fail: func(_ int, op, _ string) error {
		if broken.Load() {
			return syscall.EIO
		}
		return nil
	}}
	d := openDir(t, cfg)
	old := newContent("old", 1000)
	old.store(t, d)
	broken.Store(true)
	for i := 0; d.State() != Down; i++ {
		if i > 100 {
			t.Fatal("disk was never marked down")
		}
		c := newContent(fmt.Sprint(i), 1000)
		f, err := d.Acquire(c.obj, c.id, true)
		if err != nil {
			continue
		}
		if err := f.Put(c.block(small, 0)); !errors.Is(err, ErrNotAdmitted) {
			t.Fatalf("put on a broken disk: %v", err)
		}
		f.Release()
	}
	if _, err := d.Find(old.id); !errors.Is(err, ErrDown) {
		t.Errorf("Find: %v", err)
	}
	d.probe()
	if d.State() != Down {
		t.Error("disk recovered after a failed probe")
	}
	broken.Store(false)
	d.probe()
	if d.State() != Unstable {
		t.Errorf("after a good probe the disk is %v", d.State())
	}
	f := old.acquire(t, d)
	defer f.Release()
	old.check(t, f)
}

func TestAwaitRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := new(Dir)
		// pause takes the disk down for the given time.
		pause := func(what string, length time.Duration, want bool) {
			t.Helper()
			for range downPoints {
				d.health.fail()
			}
			start := time.Now()
			time.AfterFunc(length, d.health.revive)
			got := d.AwaitRecovery(t.Context())
			if waited := time.Since(start); got != want || (got && waited < length) || waited > maxPause {
				t.Errorf("%s: AwaitRecovery = %v after %v", what, got, waited)
			}
		}
		pause("a pause", 40*time.Second, true)
		d.health.stored.Store(true)
		pause("another after a write", 40*time.Second, true)
		pause("another without a write", 40*time.Second, false)
		time.Sleep(time.Hour)
		pause("an hour later", 40*time.Second, true)
		time.Sleep(time.Hour)
		pause("a dead disk", time.Hour, false)
		if start := time.Now(); d.AwaitRecovery(t.Context()) || time.Since(start) > 0 {
			t.Error("a second caller waited for the dead disk")
		}
	})
}
