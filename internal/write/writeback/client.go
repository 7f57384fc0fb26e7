package writeback

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/writeback/writebackpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc"
)

// A Client is one mount's view of a volume. It implements [objstore.Metadata],
// [objstore.Namespace] and [writable.Deferred]. It is safe for concurrent use.
type Client struct {
	volume   *volume
	link     *link
	tenant   string
	epoch    string
	warnings rate.Sometimes
}

// Format tests that the origin supports a journal, creates one if necessary and returns its epoch.
// The error wraps [errors.ErrUnsupported] if the mount should write to the origin directly.
func (s *Service) Format(ctx context.Context, a Access) (epoch string, err error) {
	w, err := s.cfg.Origins.Writer(a.Bucket, a.Identity())
	if err != nil {
		return "", err
	}
	if err := journal.Probe(ctx, w, a.Prefix); err != nil {
		return "", err
	}
	state, err := journal.Create(ctx, w, a.Prefix)
	if err != nil {
		return "", err
	}
	return state.Epoch, nil
}

// HasPeer reports whether another node can hold replicas.
func (s *Service) HasPeer() bool { return s.blobs.Peer() != "" }

// Open returns a client whose files are charged to tenant. The epoch comes from [Service.Format],
// possibly in an earlier process. The caller must close the client.
func (s *Service) Open(a Access, tenant, epoch string) *Client {
	v := s.acquire(volumeID(a.Bucket, a.Prefix), tenant)
	c := &Client{volume: v, link: v.newLink(a), tenant: tenant, epoch: epoch, warnings: rate.Sometimes{Interval: time.Minute}}
	v.modify(func() {
		v.links.mounts, v.links.failures, v.links.spec = append([]*link{c.link}, v.links.mounts...), 0, a.Spec()
	})
	return c
}

// Close ends the mount. The upload continues with its latest credentials.
func (c *Client) Close() {
	v := c.volume
	if err := v.saveSpec(c.link.Spec()); err != nil {
		v.service.cfg.Logger.Warn("cannot save the credentials of a volume", "error", err)
	}
	v.modify(func() {
		v.links.mounts = slices.DeleteFunc(slices.Clone(v.links.mounts), func(l *link) bool { return l == c.link })
	})
	v.release()
}

// Progress reports on the changes before the position end, or on all if end is 0. A change counts
// until this node has also added it to the cache.
func (c *Client) Progress(ctx context.Context, end uint64) (writable.Progress, error) {
	s, err := c.link.log.Read(ctx)
	if err != nil {
		return writable.Progress{}, err
	} else if s.Epoch != c.epoch {
		return writable.Progress{}, journal.ErrDiscarded
	}
	if end == 0 || end > s.End() {
		end = s.End()
	}
	v := c.volume
	v.mu.Lock()
	done := min(max(v.settled, s.First), s.Head(), end)
	v.mu.Unlock()
	p := writable.Progress{End: end, Changes: int(end - done)}
	if end > s.Head() {
		p.Bytes, p.Error = v.remainingBytes(s.Pending()[:end-s.Head()]), v.problem()
	}
	return p, nil
}

// Discard drops all pending changes of a stuck volume, including deletions. Existing clients then
// fail, so that a job cannot delete a checkpoint because it has saved a newer one. The error is
// EBUSY if the upload is not stuck.
func (c *Client) Discard(ctx context.Context) error {
	if _, err := c.link.log.Read(ctx); err != nil {
		return err
	}
	epoch := rand.Text()
	_, err := c.link.update(ctx, func(s *journal.State) error {
		if s.Epoch != epoch && s.Error == "" {
			return syscall.EBUSY
		} else if s.Epoch != epoch {
			s.Discard(epoch)
		}
		return nil
	})
	return err
}

func (c *Client) newOp(kind journal.Kind, old objstore.Info) journal.Op {
	return journal.Op{Kind: kind, ID: rand.Text(), Key: old.Key, Node: c.volume.service.self, Time: time.Now().UnixNano(),
		Previous: old.ETag, PreviousSize: old.Size}
}

// A builder derives operations from a state and from later reads of the origin.
type builder func(*journal.State) ([]journal.Op, error)

// change commits the operations of build. Without a peer it also waits for them.
func (c *Client) change(ctx context.Context, build builder) (err error) {
	for again := true; again; again = errors.Is(err, errNoRoom) {
		var s *journal.State
		if s, err = c.link.log.Read(ctx); err == nil {
			err = c.commit(ctx, s, build)
		}
	}
	if err == nil && !c.volume.service.HasPeer() {
		_ = c.await(ctx) // the change is durable regardless
	}
	return err
}

// await waits until the origin has all changes so far.
func (c *Client) await(ctx context.Context) error {
	s, err := c.link.log.Read(ctx)
	if err != nil {
		return err
	} else if s.Epoch != c.epoch {
		return journal.ErrDiscarded
	}
	return c.link.log.Await(ctx, s)
}

// errNoRoom reports that the journal stayed full until the deadline of a change, although the upload
// is working. The caller should start again with a new deadline.
var errNoRoom = errors.New("the journal is full")

// commit adds the operations of build to the journal before its clock passes s.Clock+Window. If
// another change to the same names comes first, it calls build again. An error from build implies
// that no operation was or will be added.
func (c *Client) commit(ctx context.Context, s *journal.State, build builder) error {
	deadline := s.Clock + journal.Window
	ctx, cancel := context.WithTimeout(ctx, 2*journal.Window)
	defer cancel()
	for attempt := 0; ; attempt++ {
		if s.Epoch != c.epoch {
			return journal.ErrDiscarded
		}
		ops, err := build(s)
		for i := 0; i < len(ops) && err == nil; i++ {
			err = ops[i].Check(c.link.Prefix)
		}
		if err == nil && len(ops) > 0 {
			_ = c.volume.saveSpec(c.link.Spec()) // without it, a restart leaves the work to other nodes
			err = c.append(ctx, journal.Change{Ops: ops, Epoch: c.epoch, Base: s.End(), Deadline: deadline, Authentic: s.Authentic})
		}
		if !errors.Is(err, journal.ErrRaced) {
			return err
		}
		if s, err = c.link.reread(ctx, attempt); err != nil {
			return err
		}
	}
}

func (s server) Append(ctx context.Context, req *writebackpb.AppendRequest) (*writebackpb.AppendResponse, error) {
	v := s.lookup(req.Volume)
	if v == nil {
		return nil, errUnknownVolume
	}
	l := v.linkOf(chunk.Identity(req.Identity))
	if l == nil {
		return nil, objstore.ErrCredentials
	}
	change, err := decodeChange(req.Change)
	if err != nil {
		return nil, err
	}
	_, err = l.update(ctx, s.appender(change))
	return &writebackpb.AppendResponse{}, err
}

// appendThrough asks the leader to append a change, and reports whether it did.
func (c *Client) appendThrough(ctx context.Context, leader string, change journal.Change) bool {
	req := &writebackpb.AppendRequest{
		Volume:   c.volume.id,
		Identity: string(c.link.Identity()),
		Change:   encodeChange(change),
	}
	_, err := c.volume.service.peer(leader).Append(ctx, req, rpc.Timeout(appendTimeout))
	return err == nil
}

func (s *Service) appender(change journal.Change) func(*journal.State) error {
	return func(state *journal.State) error {
		err := state.Append(change)
		if err == nil && state.Leader == "" {
			state.Leader, state.Heartbeat = s.self, state.Revision
		}
		return err
	}
}

// append adds a change to the journal, which the link must have read.
func (c *Client) append(ctx context.Context, change journal.Change) (err error) {
	service, s := c.volume.service, c.link.log.Cached()
	var asked uint64 // the heartbeat of the leader that failed to append the change
	for attempt := 0; err == nil; attempt++ {
		if s.Heartbeat != asked && s.Leader != service.self && service.isAlive(s.Leader) {
			if c.appendThrough(ctx, s.Leader, change) {
				c.volume.modify(func() { c.volume.outdated = true })
				return nil
			}
			asked = s.Heartbeat
			if s, err = c.link.reread(ctx, attempt); err != nil {
				break
			}
		}
		switch _, err = c.link.log.Update(ctx, service.appender(change)); {
		case errors.Is(err, journal.ErrContended):
			s, err = c.link.reread(ctx, attempt)
		case !errors.Is(err, journal.ErrFull):
			return err
		case s.Error != "":
			return fmt.Errorf("%w: %w", err, syscall.ENOSPC)
		case s.Clock+2*journal.MaxTick > change.Deadline:
			return errNoRoom
		default:
			s, err = c.awaitUpdate(ctx, s, attempt)
		}
	}
	return err
}

// awaitUpdate returns a later state than s. If no other node updates the journal, it does so itself,
// which advances the clock and thereby removes applied operations.
func (c *Client) awaitUpdate(ctx context.Context, s *journal.State, attempt int) (*journal.State, error) {
	_ = backoff.Sleep(ctx, s.PollInterval())
	latest, err := c.link.reread(ctx, attempt)
	if err != nil || latest.Revision != s.Revision {
		return latest, err
	}
	_, _ = c.link.log.Update(ctx, func(*journal.State) error { return nil }) // a concurrent update serves too
	return c.link.log.Read(ctx)
}
