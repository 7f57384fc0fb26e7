package writeback

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protodelim"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/internal/write/writeback/writebackpb"
)

const (
	// batchInterval is the pause between two batches. The leader needs about as long to apply one.
	batchInterval = 200 * time.Millisecond
	// maxQueued allows about as many deletions per second as one S3 partition takes.
	maxQueued = 1024
	// queueName is the file, next to the blobs of a prefix, that keeps the queue for the next daemon.
	queueName = "deletions"
	// queueBytes covers a full queue of the longest keys, and the copy that replaces it.
	queueBytes = 2 * maxQueued * (journal.MaxKeyBytes + 512)
)

var (
	errClaimEnded = errors.New("the claim on the directory has ended")
	errUndone     = errors.New("were undone, so repeat them")
)

// A sweepState says whether a sweep takes further deletions.
type sweepState int

const (
	sweepClaiming sweepState = iota // some nodes may not see the claim yet
	sweepOpen
	sweepClosing // the next batch releases the claim
)

// A sweep holds a [journal.Claim] and the acknowledged deletions that are not in the journal yet.
// It is safe for concurrent use.
type sweep struct {
	worker  *prefixWorker
	owner   *Client // nil after a restart
	epoch   string
	claimOp journal.Op // the first operation of the claim
	claim   journal.Claim
	wake    chan struct{} // ends the pause between two batches
	done    chan struct{} // closed when the sweep has ended

	mu    sync.Mutex
	state sweepState
	queue []journal.Op // After is the end of the journal when the deletion was made
	file  *os.File     // has epoch, claimOp and queue; not synced, so it outlasts only the process
}

func newSweep(pw *prefixWorker, epoch string, claimOp journal.Op) *sweep {
	return &sweep{
		worker:  pw,
		epoch:   epoch,
		claimOp: claimOp,
		claim:   claimOp.Claim(),
		wake:    make(chan struct{}, 1),
		done:    make(chan struct{}),
	}
}

func queuePath(pw *prefixWorker) string { return filepath.Join(pw.service.blobs.Dir(pw.id), queueName) }

// resumeSweep continues the sweep of the previous daemon, if there was one.
func (pw *prefixWorker) resumeSweep() {
	data, _ := os.ReadFile(queuePath(pw)) // deletions that cannot be read are undone, as after a power cut
	var saved journal.Change
	for records := bytes.NewReader(data); ; {
		var m writebackpb.Change
		readErr := protodelim.UnmarshalFrom(records, &m)
		record, err := decodeChange(&m)
		if readErr != nil || err != nil {
			break
		}
		saved.Epoch += record.Epoch // only the first record has one
		saved.Ops = append(saved.Ops, record.Ops...)
	}
	if len(saved.Ops) == 0 {
		_ = os.Remove(queuePath(pw)) // there is usually none
		return
	}
	s := newSweep(pw, saved.Epoch, saved.Ops[0])
	s.state = sweepClosing
	s.queue = saved.Ops[1:]
	pw.sweeps.begin(s)
	s.start()
}

// createFile creates the file of the queue.
func (s *sweep) createFile() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.worker.service.cfg.Area.Adopt(queuePath(s.worker), budget.System, queueBytes)
	return s.rewrite()
}

// rewrite atomically replaces the file. It requires s.mu.
func (s *sweep) rewrite() error {
	name := queuePath(s.worker)
	file, err := os.OpenFile(name+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	err = writeRecord(file, journal.Change{Epoch: s.epoch, Ops: append([]journal.Op{s.claimOp}, s.queue...)})
	if err == nil {
		err = os.Rename(file.Name(), name)
	}
	if err != nil {
		return errors.Join(err, file.Close())
	}
	_ = s.file.Close() // it is obsolete or nil
	s.file = file
	return nil
}

func writeRecord(file *os.File, record journal.Change) error {
	_, err := protodelim.MarshalTo(file, encodeChange(record))
	return err
}

func (s *sweep) setState(state sweepState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = state
}

func (s *sweep) accepts(c *Client, dir string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state == sweepOpen && s.owner == c && s.claim.Dir == dir
}

// add queues a deletion, given the claim that is in force. It reports whether it did.
func (s *sweep) add(claim journal.Claim, op journal.Op) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state != sweepOpen || claim.ID != s.claim.ID || len(s.queue) >= maxQueued {
		return false
	}
	if writeRecord(s.file, journal.Change{Ops: []journal.Op{op}}) != nil {
		s.state = sweepClosing // a partial record would hide later ones
		return false
	}
	s.queue = append(s.queue, op)
	return true
}

// hasQueued reports whether the deletion of key is in the queue.
func (s *sweep) hasQueued(key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.queue, func(op journal.Op) bool { return op.Key == key })
}

// take returns the next batch, which stays in the queue, and whether it is the last.
func (s *sweep) take() (batch []journal.Op, isLast bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) == 0 {
		s.state = sweepClosing
	}
	return slices.Clone(s.queue), s.state == sweepClosing
}

// remove drops the first n deletions, which are in the journal.
func (s *sweep) remove(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queue = s.queue[n:]
	if s.state == sweepOpen && s.rewrite() != nil {
		s.state = sweepClosing // the old file has all that remains
	}
}

// removeAppended drops the deletions that v has, so that only the undone ones remain.
func (s *sweep) removeAppended(v *journal.View) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queue = slices.DeleteFunc(s.queue, func(op journal.Op) bool { return v.Find(op.ID) != nil })
}

// start appends batches in the background. The caller must be a user of the worker.
func (s *sweep) start() {
	service := s.worker.service
	pw := service.acquire(s.worker.id, "")
	service.tasks.Go(func() {
		defer pw.release()
		select {
		case <-service.started:
			s.finish(s.run(service.ctx))
		case <-service.ctx.Done():
			s.finish(service.ctx.Err())
		}
	})
}

// run appends batches until one has released the claim, or no more can be appended.
func (s *sweep) run(ctx context.Context) error {
	succeeded := time.Now()
	for backoff.SleepOrWake(ctx, batchInterval, s.wake) == nil {
		released, err := s.appendBatch(ctx)
		if err == nil {
			succeeded = time.Now()
		}
		if released || errors.Is(err, errClaimEnded) || time.Since(succeeded) > journal.Window {
			return err
		}
	}
	return ctx.Err()
}

// appendBatch makes one attempt to append the queue, and to renew or release the claim.
func (s *sweep) appendBatch(ctx context.Context) (released bool, err error) {
	l, err := s.worker.connect(ctx)
	if err != nil {
		return false, err
	}
	// A batch counts only if it was taken after the previous one became visible, which a failed
	// attempt leaves open. See [journal.AwaitDeletions].
	q := journal.Query{Keys: []string{journal.ClaimKey(l.Prefix)}}
	before, err := l.view(ctx, q)
	if err != nil {
		return false, err
	}
	if err := backoff.Sleep(ctx, before.Delay); err != nil {
		return false, err
	}
	batch, isLast := s.take()
	for i := range batch {
		q.Keys = append(q.Keys, batch[i].Key)
	}
	v, err := l.view(ctx, q)
	if err != nil {
		return false, err
	}
	claim := v.Claim(l.Prefix)
	if v.Epoch != s.epoch || claim.ID != s.claim.ID {
		s.removeAppended(v)
		return false, errClaimEnded
	}
	if claim != before.Claim(l.Prefix) {
		return false, journal.ErrRaced
	}
	next := claim
	next.Batches++
	next.Deadline = v.Clock + journal.ClaimTime
	if isLast {
		next.Deadline = 0
	}
	// The claim goes first, because its new ID keeps the batch from passing for an earlier attempt.
	ops := append([]journal.Op{next.Op(l.Prefix, s.worker.service.self)}, outstanding(v, l.Prefix, batch)...)
	if claim.Batches == 0 && len(ops) > 2 {
		ops[2].After = math.MaxUint64 // the first deletion in a directory may be that of its marker
	}
	change := journal.Change{Ops: ops, Epoch: s.epoch, Base: v.End, Deadline: claim.Deadline, Authentic: v.Authentic}
	if err := l.append(ctx, change); err != nil {
		return false, err
	}
	s.remove(len(batch))
	return isLast, nil
}

// outstanding returns the deletions whose keys have had no operation since they were made. Such an
// operation is either the deletion itself, or a concurrent change that must not be destroyed.
func outstanding(v *journal.View, prefix string, deletions []journal.Op) (ops []journal.Op) {
	ends := make(map[string]uint64, len(v.Entries))
	for i := range v.Entries {
		ends[v.Entries[i].Key] = v.Entries[i].Position + 1
	}
	for _, op := range deletions {
		isUnchanged := v.First <= op.After && ends[op.Key] <= op.After
		if isUnchanged && op.Kind == journal.Delete && op.Check(prefix) == nil {
			ops = append(ops, op)
		}
	}
	return ops
}

// finish ends the sweep, for which run has returned cause. A stopping daemon leaves it to the next.
func (s *sweep) finish(cause error) {
	defer close(s.done)
	s.mu.Lock()
	s.state = sweepClosing
	undone := len(s.queue)
	_ = s.file.Close() // it may be nil, and all writes have been checked
	s.mu.Unlock()
	service := s.worker.service
	var loss error
	if service.ctx.Err() == nil {
		_ = os.Remove(queuePath(s.worker) + ".new")      // there is usually none
		_ = service.cfg.Area.Remove(queuePath(s.worker)) // its claim has ended, so a leftover is harmless
		if undone > 0 {
			loss = fmt.Errorf("%d deletions in %q %w: %w", undone, s.claim.Dir, errUndone, cause)
			service.cfg.Logger.Error("cannot add deletions to the journal", "error", loss)
		}
	}
	s.worker.sweeps.end(s.claim.Dir, loss)
}

// awaitEnd waits for the end of s, which may be nil, unless it holds the claim that is in force.
func (s *sweep) awaitEnd(ctx context.Context, inForce journal.Claim) error {
	if s == nil || s.claim.ID == inForce.ID {
		return nil
	}
	select {
	case <-s.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// sweeps holds the sweep of a prefix on this node, and the outcome of earlier ones.
type sweeps struct {
	mu      sync.Mutex
	active  *sweep // or nil
	loss    error  // not reported yet
	lostDir string
}

func (ss *sweeps) current() *sweep {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	return ss.active
}

// begin makes s the current sweep, unless there is another.
func (ss *sweeps) begin(s *sweep) bool {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.active != nil {
		return false
	}
	ss.active = s
	return true
}

func (ss *sweeps) end(dir string, loss error) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	ss.active = nil
	if loss != nil {
		ss.loss = loss
		ss.lostDir = dir
	}
}

// hurry makes the current sweep append its next batch at once.
func (ss *sweeps) hurry() {
	s := ss.current()
	if s == nil {
		return
	}
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// takeLoss returns, once, the error about undone deletions if their directory concerns the caller.
func (ss *sweeps) takeLoss(concerns func(dir string) bool) error {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if !concerns(ss.lostDir) {
		return nil
	}
	loss := ss.loss
	ss.loss = nil
	return loss
}
