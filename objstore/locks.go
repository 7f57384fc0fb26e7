package objstore

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/backoff"
)

// ForLocks is the purpose of the lease behind flock and fcntl; see [TransientKey].
const ForLocks = "lock"

const (
	// freeLease is the content of a lease that nobody holds.
	freeLease = "{}"
	// spareHold marks a hold that may outlast its last lock, by at most maxSpareTime. Nobody would end a copy of it.
	spareHold    = `"spare":true`
	maxSpareTime = 2 * time.Second
	// parallelLocks bounds the requests for the locks of one directory.
	parallelLocks = 32
)

// Locks has the leases of the locked files in a directory that is being renamed. Their copies keep others from the new
// names until they expire, by when their holders have learned of the loss.
type Locks []*lockCopy

type lockCopy struct {
	key  string
	data []byte
}

// LoadLocks reads the leases for locks among objects.
func LoadLocks(ctx context.Context, leases Leases, objects []Info) (Locks, error) {
	var locks Locks
	for _, object := range objects {
		if IsTransientFor(object.Key, ForLocks) {
			locks = append(locks, &lockCopy{key: object.Key})
		}
	}
	err := locks.each(ErrNotExist, func(l *lockCopy) (err error) {
		for start := time.Now(); err == nil; err = backoff.Sleep(ctx, maxSpareTime/8) {
			l.data, _, err = leases.LoadLease(ctx, l.key)
			if err != nil || !bytes.Contains(l.data, []byte(spareHold)) || time.Since(start) > maxSpareTime {
				break
			}
		}
		return err
	})
	return slices.DeleteFunc(locks, func(l *lockCopy) bool { return len(l.data) <= len(freeLease) }), err
}

// Carry stores the leases of the directory from in the directory to, except where that has one already.
func (locks Locks) Carry(ctx context.Context, leases Leases, from, to string) error {
	return locks.each(ErrChanged, func(l *lockCopy) error {
		_, err := leases.SwapLease(ctx, to+strings.TrimPrefix(l.key, from), l.data, "")
		return err
	})
}

func (locks Locks) each(harmless error, do func(*lockCopy) error) error {
	var group errgroup.Group
	group.SetLimit(parallelLocks)
	for _, l := range locks {
		group.Go(func() error {
			if err := do(l); !errors.Is(err, harmless) {
				return err
			}
			return nil
		})
	}
	return group.Wait()
}
