package journal

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// A refusingRegister reports a conflict for every update. If busy is set, another writer is the cause.
type refusingRegister struct {
	state State
	busy  bool
}

func (r *refusingRegister) Load(context.Context, string, string, int64) ([]byte, string, error) {
	return r.state.Encode(Config{}), fmt.Sprint("v", r.state.Revision), nil
}

func (r *refusingRegister) Swap(context.Context, string, []byte, string) (string, error) {
	if r.busy {
		r.state.Revision++
	}
	return "", objstore.ErrChanged
}

// Callers retry after ErrContended, so it must end unless the journal really changes.
func TestConflictsWithoutChangesEnd(t *testing.T) {
	for _, c := range []struct {
		busy, reread bool
		want         error
	}{{false, true, ErrRefused}, {true, true, ErrContended}, {true, false, ErrContended}} {
		synctest.Test(t, func(t *testing.T) {
			l := unsignedLog(&refusingRegister{state: State{Generation: "e"}, busy: c.busy}, "")
			start := time.Now()
			err := ErrContended
			for i := 0; errors.Is(err, ErrContended) && time.Since(start) < 2*refusalTimeout; i++ {
				if i == 0 || c.reread {
					_, _ = l.Read(t.Context()) // cannot fail
				}
				_, err = l.Update(t.Context(), func(*State) error { return nil })
				time.Sleep(time.Second)
			}
			if !errors.Is(err, c.want) || time.Since(start) < 30*time.Second {
				t.Errorf("%+v: %v after %v", c, err, time.Since(start))
			}
		})
	}
}

func TestCanceledUpdateLeavesQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLog(Config{})
		l.writing <- struct{}{} // another update waits for the origin
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := l.Update(ctx, func(*State) error { return nil })
		if !errors.Is(err, context.DeadlineExceeded) || len(l.queue) > 0 {
			t.Errorf("Update = %v, with %d queued", err, len(l.queue))
		}
	})
}

// A memoryRegister holds one journal. It is not safe for concurrent use.
type memoryRegister struct {
	data    []byte
	version int
}

func (r *memoryRegister) Load(context.Context, string, string, int64) ([]byte, string, error) {
	return r.data, fmt.Sprint(r.version), nil
}

func (r *memoryRegister) Swap(_ context.Context, _ string, data []byte, previous string) (string, error) {
	if previous != fmt.Sprint(r.version) {
		return "", objstore.ErrChanged
	}
	r.data = data
	r.version++
	return fmt.Sprint(r.version), nil
}

// readLog returns the log of a node, which has read r.
func readLog(t *testing.T, r objstore.Register, node string) *Log {
	t.Helper()
	l := unsignedLog(r, "")
	l.cfg.Node = node
	if _, err := l.Read(t.Context()); err != nil {
		t.Fatal(err)
	}
	return l
}

// Whichever node leads, a change that has been acknowledged is in the next view of another node.
func TestReadLeasesHideNoAcknowledgedChange(t *testing.T) {
	for _, leader := range []string{"", "writer", "reader"} {
		synctest.Test(t, func(t *testing.T) {
			r := &memoryRegister{data: (&State{Generation: "e", Leader: leader}).Encode(Config{})}
			writer := readLog(t, r, "writer")
			time.Sleep(time.Minute)
			reader := readLog(t, r, "reader")
			_, err := writer.Update(t.Context(), func(s *State) error {
				s.Ops = append(s.Ops, Op{Key: "f"})
				return nil
			})
			if err := errors.Join(err, writer.AwaitVisible(t.Context())); err != nil {
				t.Fatal(err)
			}
			v, err := reader.View(t.Context(), Query{Keys: []string{"f"}})
			if err != nil || v.Last("f") == nil {
				t.Errorf("leader %q: the view lacks the change, error %v", leader, err)
			}
		})
	}
}

func TestUpdateDoesNotSignForgedOperations(t *testing.T) {
	r := &memoryRegister{data: (&State{Generation: "e", Ops: []Op{{Key: "forged"}}}).Encode(Config{})}
	if _, err := readLog(t, r, "writer").Update(t.Context(), func(*State) error { return nil }); err != nil {
		t.Fatal(err)
	}
	if readLog(t, r, "reader").Cached().Authentic {
		t.Error("the journal has become authentic")
	}
}
