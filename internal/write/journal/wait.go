package journal

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
)

// unsignedLog returns a log for a caller that neither leads nor appends.
func unsignedLog(r objstore.Register, prefix string) *Log {
	return NewLog(Config{
		Prefix:  prefix,
		Open:    func() (objstore.Register, error) { return r, nil },
		Observe: func(*State) error { return nil },
	})
}

// Create creates the journal for prefix if it does not exist, and returns its state. It also succeeds if another node
// creates the journal at the same time. It returns the origin's error, or [ErrUnusable] for a damaged journal.
func Create(ctx context.Context, r objstore.Register, prefix string) (*State, error) {
	l := unsignedLog(r, prefix)
	s, err := l.Read(ctx)
	if !errors.Is(err, ErrMissing) {
		return s, err
	}
	// The clock starts at the current time, so that the deadlines of a deleted journal expire.
	s = &State{Generation: rand.Text(), Clock: time.Duration(time.Now().UnixNano())}
	err = l.swap(ctx, s, "", time.Time{})
	if err != nil && !errors.Is(err, ErrContended) {
		return nil, err
	}
	return l.Read(ctx)
}

// Peek returns the state of the journal for prefix, or an empty State if the journal does not exist. It returns the
// origin's error, or [ErrUnusable] for a damaged journal.
func Peek(ctx context.Context, r objstore.Register, prefix string) (*State, error) {
	s, err := unsignedLog(r, prefix).Read(ctx)
	if errors.Is(err, ErrMissing) {
		return new(State), nil
	}
	return s, err
}

// Await calls poll until all operations before target.End are applied. It returns [ErrStuck] with the cause if an
// operation is failing, and [ErrDiscarded] if the pending operations were discarded.
func Await(ctx context.Context, target Status, poll func() (Status, error)) error {
	s := target
	for attempt := 0; ; attempt++ {
		switch {
		case s.Generation != target.Generation:
			return ErrDiscarded
		case s.Head >= target.End:
			return nil
		case s.Error != "":
			return fmt.Errorf("%w: %s", ErrStuck, s.Error)
		}
		err := backoff.Sleep(ctx, backoff.Exponential(10*time.Millisecond, s.PollInterval(), attempt))
		if err == nil {
			s, err = poll()
		}
		if err != nil {
			return err
		}
	}
}

// Wait waits until the origin has every change under prefix that was acknowledged before the call.
// It needs only read access, and returns the errors of [Await].
func Wait(ctx context.Context, r objstore.Register, prefix string) error {
	_, err := wait(ctx, r, prefix)
	return err
}

func wait(ctx context.Context, r objstore.Register, prefix string) (target Status, err error) {
	l := unsignedLog(r, prefix)
	q := Query{Keys: []string{IntentKey(prefix)}}
	v, err := l.View(ctx, q)
	if errors.Is(err, ErrMissing) {
		return Status{}, nil
	} else if err != nil {
		return Status{}, err
	}
	// The intent of a lost node expires only when an update advances the clock, and a reader cannot update.
	start := time.Now()
	interval := v.PollInterval()
	v, err = AwaitDeletions(v, prefix, func() (*View, error) {
		if err := backoff.Sleep(ctx, interval); err != nil {
			return nil, err
		}
		latest, err := l.View(ctx, q)
		if err == nil && time.Since(start) > IntentTime {
			latest.Entries = nil
		}
		return latest, err
	})
	if err != nil {
		return Status{}, err
	}
	return v.Status, Await(ctx, v.Status, func() (Status, error) {
		latest, err := l.Read(ctx)
		if err != nil {
			return Status{}, err
		}
		return latest.Status(), nil
	})
}

// Retire prepares a prefix for deletion. It waits for the upload as [Wait] does, and then gives the nodes time to read
// the journal's final state. A node that missed that state would keep its copies of the files. Retire returns the
// errors of Wait or of ctx.
func Retire(ctx context.Context, r objstore.Register, prefix string) error {
	s, err := wait(ctx, r, prefix)
	if err != nil || s.End == s.First {
		return err
	}
	return backoff.Sleep(ctx, time.Second+s.PollInterval())
}
