package writable

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable/lease"
	"github.com/shardwell/shardwell/objstore"
)

// A new file reaches the origin only when it is closed. Until then, O_EXCL claims its name with a lease.
const (
	// claimLinger is how long a claim outlasts the store of its file. A mount that gets the claim sooner after a
	// lookup has found nothing therefore need not look again. It allows for two round trips to any continent.
	claimLinger = time.Second
	// claimPatience is how long a mount waits before it takes a claim for that of an open file. A claim that only
	// lingers has ended by then.
	claimPatience = claimLinger * 3 / 2
	// maxMisses bounds core.misses. An entry matters from a lookup to the creation that follows it.
	maxMisses = 4096
)

// A miss describes the latest lookup that has found no entry at a key.
type miss struct {
	at          time.Time // when it began
	isArriving  bool      // a rename hides a directory there
	isContested bool      // this mount has lost the name to the claim of another
}

// claim reserves key for a new file, or returns EEXIST. The result is creationExclusive if the origin refuses the
// lease, which leaves the decision to the file's store.
func (c *core) claim(ctx context.Context, key string) (creationState, error) {
	leaseKey := objstore.TransientKey(key, forCreation)
	looked, _ := c.misses.Peek(key)
	var rival lease.Conflict
	var rivalSince time.Time
	for attempts := 0; ; attempts++ {
		err := c.hold(ctx, leaseKey, lease.Whole)
		conflict, hasRival := errors.AsType[*lease.Conflict](err)
		switch {
		case isLeaseRefused(err):
			return creationExclusive, nil
		case err == nil && time.Since(looked.at) < claimLinger:
			return creationClaimed, nil
		case err == nil:
			err = c.checkMissing(ctx, key)
			if err != nil {
				c.releaseLease(leaseKey, 0)
			}
			return creationClaimed, err
		case !hasRival:
			return creationPlain, err
		}
		looked.at = time.Now()
		if err := c.checkMissing(ctx, key); err != nil {
			return creationPlain, err
		}
		if conflict.Holder != rival.Holder {
			rival = *conflict
			rivalSince = time.Now()
		}
		if time.Since(rivalSince) > claimPatience {
			c.misses.Add(key, miss{isContested: true})
			return creationPlain, syscall.EEXIST
		}
		if err := backoff.Sleep(ctx, min(lease.Pause(attempts), claimLinger/4)); err != nil {
			return creationPlain, err
		}
	}
}

func (c *core) checkMissing(ctx context.Context, key string) error {
	found, err := c.objects.findObject(ctx, key)
	if err == nil && found.ETag != "" {
		return syscall.EEXIST
	}
	return err
}

// endClaim gives up the claim of n, if it has one, after a delay. It must precede any change of n's key.
func (c *core) endClaim(n *node, delay time.Duration) {
	s := c.nodes.state(n)
	if s.creation == creationClaimed {
		c.nodes.update(n, func(s *state) { s.creation = creationExclusive })
		c.releaseLease(objstore.TransientKey(s.key, forCreation), delay)
	}
}

// noteLookup records the result e of a lookup that began at the given time. If this mount has lost the name to a claim
// that still stands, it makes e an empty file: a program that got EEXIST may now wait for the file to disappear.
func (c *core) noteLookup(ctx context.Context, key string, e *entry, began time.Time) error {
	if e.Kind != 0 {
		c.misses.Remove(key)
		return nil
	}
	if earlier, _ := c.misses.Peek(key); earlier.isContested {
		err := c.checkLease(ctx, objstore.TransientKey(key, forCreation), lease.Whole)
		if isTaken(err) {
			e.Entry = tree.Entry{Kind: tree.File, ETag: claimedTag, ModTime: began}
			return nil
		}
		if err != nil {
			return err
		}
	}
	c.misses.Add(key, miss{at: began, isArriving: e.isArriving})
	return nil
}
