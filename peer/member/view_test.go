package member

import (
	"bytes"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// proc returns process n of node id.
func proc(id string, n int, start uint64) process {
	return process{
		name: fmt.Sprintf("host-%s#%d", id, n),
		addr: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(n)}), 7946),
		rec:  Record{ID: id, Start: start, Weight: 1},
	}
}

func at(p process, t time.Time) process {
	p.since = t
	return p
}

func testView() *view {
	return newView(Record{ID: "self", Weight: 1}, "self#0", 5*time.Minute, &Stats{}, slog.New(slog.DiscardHandler))
}

func stateOf(v *view, id string, now time.Time) string {
	list, _ := v.snapshot(now)
	for _, m := range list {
		if m.ID == id {
			return m.State.String() + " " + m.Addr.Addr().String()
		}
	}
	return ""
}

// After a clock step, a new process can have an earlier start time than its predecessor.
func TestRestartAfterClockStep(t *testing.T) {
	v := testView()
	v.up(at(proc("a", 1, 1000), epoch))
	v.down(proc("a", 1, 1000), epoch.Add(time.Second))
	v.up(at(proc("a", 2, 10), epoch.Add(2*time.Second)))
	if got := stateOf(v, "a", epoch.Add(3*time.Second)); got != "alive 10.0.0.2" {
		t.Errorf("state = %q", got)
	}
}

func TestRestartBeforeFailureDetection(t *testing.T) {
	v := testView()
	v.up(at(proc("a", 1, 1), epoch))
	v.up(at(proc("a", 2, 2), epoch.Add(time.Second)))
	if got := stateOf(v, "a", epoch.Add(2*time.Second)); got != "alive 10.0.0.1" {
		t.Errorf("before probing, state = %q", got)
	}
	v.recordProbe(proc("a", 1, 1), false)
	v.recordProbe(proc("a", 2, 2), true)
	v.resolveDuplicates(v.duplicates(""), epoch.Add(2*time.Second))
	if got := stateOf(v, "a", epoch.Add(2*time.Second)); got != "alive 10.0.0.2" {
		t.Errorf("state = %q", got)
	}
	if r := v.rejections(epoch.Add(3 * time.Second)); len(r) != 0 {
		t.Errorf("refused: %v", r)
	}
	v.down(proc("a", 1, 1), epoch.Add(9*time.Second))
	if got := stateOf(v, "a", epoch.Add(10*time.Second)); got != "alive 10.0.0.2" {
		t.Errorf("after failure detection, state = %q", got)
	}
}

func TestNewerProcessAtSameAddressWins(t *testing.T) {
	v := testView()
	first, second := proc("a", 1, 1), proc("a", 2, 2)
	second.addr = first.addr
	for _, p := range []process{second, first} { // a joining node can learn of them in any order
		v.up(at(p, epoch))
	}
	if got := v.entries["a"].holder.name; got != second.name {
		t.Errorf("holder = %s", got)
	}
	v.down(first, epoch.Add(time.Second))
	if got := stateOf(v, "a", epoch.Add(2*time.Second)); got != "alive 10.0.0.1" {
		t.Errorf("after failure detection, state = %q", got)
	}
}

func TestDuplicateIsLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	v := testView()
	v.log = slog.New(slog.NewTextHandler(&log, nil))
	v.up(at(proc("a", 1, 1), epoch))
	for i := range 5 {
		duplicate := proc("a", 2, uint64(2+i))
		duplicate.name = fmt.Sprintf("copy#%d", i)
		v.up(at(duplicate, epoch))
		for _, p := range v.duplicates("") {
			v.recordProbe(p, true)
		}
		v.resolveDuplicates(v.duplicates(""), epoch)
		v.resolveDuplicates(v.duplicates(""), epoch)
		if got := stateOf(v, "a", epoch); got != "alive 10.0.0.1" {
			t.Errorf("state = %q", got)
		}
		duplicate.rec.Restarting = true
		v.up(duplicate)
		v.down(duplicate, epoch)
	}
	if n := strings.Count(log.String(), "level=WARN"); n != 1 {
		t.Errorf("%d warnings, want 1:\n%s", n, log.String())
	}
	r := v.rejections(epoch)
	if len(r) != 1 || r[0].Name != "copy" || !strings.Contains(r[0].Reason, "Remove the file node-id") {
		t.Errorf("refused: %v", r)
	}
	// The duplicate takes over when the original stops.
	v.up(at(proc("a", 2, 9), epoch))
	v.down(proc("a", 1, 1), epoch)
	if got := stateOf(v, "a", epoch); got != "alive 10.0.0.2" {
		t.Errorf("after the original stopped, state = %q", got)
	}
}

// For any sequence of events, a member is up exactly when one of its processes is, and its entry
// expires after the grace period.
func TestViewModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		v := testView()
		now := epoch
		live := map[string]bool{}
		for range rapid.IntRange(1, 60).Draw(rt, "events") {
			now = now.Add(time.Duration(rapid.IntRange(0, 90).Draw(rt, "seconds")) * time.Second)
			n := rapid.IntRange(1, 3).Draw(rt, "process")
			p := at(proc(rapid.SampledFrom([]string{"a", "b"}).Draw(rt, "id"), n, uint64(n)), now)
			if rapid.Bool().Draw(rt, "up") {
				v.up(p)
				live[p.name] = true
			} else {
				v.down(p, now)
				delete(live, p.name)
			}
			list, next := v.snapshot(now)
			for _, id := range []string{"a", "b"} {
				lives := live["host-"+id+"#1"] || live["host-"+id+"#2"] || live["host-"+id+"#3"]
				isDown := false
				for _, m := range list {
					isDown = isDown || (m.ID == id && m.State == Down)
				}
				if got := stateOf(v, id, now); (lives && (got == "" || isDown)) || (!lives && got != "" && !isDown) {
					rt.Fatalf("%s live = %v, state = %q", id, lives, got)
				}
			}
			if !next.IsZero() && !next.After(now) {
				rt.Fatalf("the next change is at %s, now is %s", next, now)
			}
		}
		if len(live) == 0 {
			if list, next := v.snapshot(now.Add(5 * time.Minute)); len(list) != 0 || !next.IsZero() || len(v.entries) != 0 {
				rt.Fatalf("after the grace: %v, next %s", list, next)
			}
		}
	})
}

func TestStaleGossipDoesNotRestoreMember(t *testing.T) {
	v := testView()
	p := at(proc("a", 1, 1), epoch)
	v.up(p)
	gone := p
	gone.rec.Leaving = true
	v.up(gone)
	v.down(gone, epoch.Add(time.Minute))
	now := epoch.Add(2 * time.Minute)
	v.mergeAbsent([]absentMember{{process: p, left: 4 * time.Minute}}, now)
	if got := stateOf(v, "a", now); got != "" {
		t.Errorf("state = %q", got)
	}
	// A node that missed the departure learns of it from a state exchange.
	other := testView()
	other.up(p)
	other.down(p, now)
	list, err := parseAbsent(v.absent(now))
	if err != nil {
		t.Fatal(err)
	}
	other.mergeAbsent(list, now)
	if got := stateOf(other, "a", now); got != "" {
		t.Errorf("on the second node, state = %q", got)
	}
}

func TestRejectionsAreBounded(t *testing.T) {
	var log bytes.Buffer
	v := testView()
	v.log = slog.New(slog.NewTextHandler(&log, nil))
	for range 50 {
		v.reject("odd#1", netip.MustParseAddrPort("10.0.0.9:7946"), "its chunk size is 1", epoch)
	}
	if n := strings.Count(log.String(), "member rejected"); n != 1 {
		t.Errorf("%d lines, want 1", n)
	}
	for i := range 1000 {
		v.reject(fmt.Sprint("flood#", i), netip.MustParseAddrPort("10.0.0.9:7946"), "x", epoch)
	}
	if n := len(v.rejections(epoch)); n != maxRejections {
		t.Errorf("%d rejections, want %d", n, maxRejections)
	}
	if n := len(v.rejections(epoch.Add(rejectionTTL + 1))); n != 0 {
		t.Errorf("%d rejections did not expire", n)
	}
}

func TestClosedViewIgnoresEvents(t *testing.T) {
	v := testView()
	v.close()
	v.up(proc("a", 1, 1))
	v.reject("odd#1", netip.AddrPort{}, "x", epoch)
	if list, _ := v.snapshot(epoch); len(list) != 0 || len(v.rejections(epoch)) != 0 {
		t.Error("closed view recorded an event")
	}
}
