package writeback

import (
	"bytes"
	"context"
	"errors"
	"fmt"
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
	errIntentEnded = errors.New("the intent on the directory has ended")
	errUndone      = errors.New("were undone, so repeat them")
)

// A purgeState says whether a purge takes further deletions.
type purgeState int

const (
	purgeAnnouncing purgeState = iota // some nodes may not see the intent yet
	purgeOpen
	purgeClosing // the next batch releases the intent
)

// A purge holds a [journal.Intent] and the acknowledged deletions that are not in the journal yet.
// It is safe for concurrent use.
type purge struct {
	worker     *prefixWorker
	owner      *Client // nil after a restart
	generation string
	intentOp   journal.Op // the first operation of the intent
	intent     journal.Intent
	wake       chan struct{} // ends the pause between two batches
	done       chan struct{} // closed when the purge has ended

	mu    sync.Mutex
	state purgeState
	queue []journal.Op // After is the end of the journal when the deletion was made
	file  *os.File     // has generation, intentOp and queue; not synced, so it outlasts only the process
}

func newPurge(pw *prefixWorker, generation string, intentOp journal.Op) *purge {
	return &purge{
		worker:     pw,
		generation: generation,
		intentOp:   intentOp,
		intent:     intentOp.Intent(),
		wake:       make(chan struct{}, 1),
		done:       make(chan struct{}),
	}
}

func queuePath(pw *prefixWorker) string { return filepath.Join(pw.service.blobs.Dir(pw.id), queueName) }

// resumePurge continues the purge of the previous daemon, if there was one.
func (pw *prefixWorker) resumePurge() {
	data, _ := os.ReadFile(queuePath(pw)) // deletions that cannot be read are undone, as after a power cut
	var saved journal.Change
	for records := bytes.NewReader(data); ; {
		var m writebackpb.Change
		readErr := protodelim.UnmarshalFrom(records, &m)
		record, err := decodeChange(&m)
		if readErr != nil || err != nil {
			break
		}
		saved.Generation += record.Generation // only the first record has one
		saved.Ops = append(saved.Ops, record.Ops...)
	}
	if len(saved.Ops) == 0 {
		_ = os.Remove(queuePath(pw)) // there is usually none
		return
	}
	s := newPurge(pw, saved.Generation, saved.Ops[0])
	s.state = purgeClosing
	s.queue = saved.Ops[1:]
	pw.purges.begin(s)
	s.start()
}

// createFile creates the file of the queue.
func (s *purge) createFile() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.worker.service.cfg.Area.Adopt(queuePath(s.worker), budget.System, queueBytes)
	return s.rewrite()
}

// rewrite atomically replaces the file. It requires s.mu.
func (s *purge) rewrite() error {
	name := queuePath(s.worker)
	file, err := os.OpenFile(name+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	err = writeRecord(file, journal.Change{Generation: s.generation, Ops: append([]journal.Op{s.intentOp}, s.queue...)})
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

func (s *purge) setState(state purgeState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state = state
}

func (s *purge) accepts(c *Client, dir string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state == purgeOpen && s.owner == c && s.intent.Dir == dir
}

// add queues a deletion, given the intent that is in force. It reports whether it did.
func (s *purge) add(intent journal.Intent, op journal.Op) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state != purgeOpen || intent.ID != s.intent.ID || len(s.queue) >= maxQueued {
		return false
	}
	if writeRecord(s.file, journal.Change{Ops: []journal.Op{op}}) != nil {
		s.state = purgeClosing // a partial record would hide later ones
		return false
	}
	s.queue = append(s.queue, op)
	return true
}

// hasQueued reports whether the deletion of key is in the queue.
func (s *purge) hasQueued(key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.ContainsFunc(s.queue, func(op journal.Op) bool { return op.Key == key })
}

// take returns the next batch, which stays in the queue, and whether it is the last. An empty first batch does not end
// the purge, because the lookup of the second file can take longer than batchInterval.
func (s *purge) take(isFirst bool) (batch []journal.Op, isLast bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.queue) == 0 && !isFirst {
		s.state = purgeClosing
	}
	return slices.Clone(s.queue), s.state == purgeClosing
}

// remove drops the first n deletions, which are in the journal.
func (s *purge) remove(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queue = s.queue[n:]
	if s.state == purgeOpen && s.rewrite() != nil {
		s.state = purgeClosing // the old file has all that remains
	}
}

// removeAppended drops the deletions that v has, so that only the undone ones remain.
func (s *purge) removeAppended(v *journal.View) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queue = slices.DeleteFunc(s.queue, func(op journal.Op) bool { return v.Find(op.ID) != nil })
}

// start appends batches in the background. The caller must be a user of the worker.
func (s *purge) start() {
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

// run appends batches until one has released the intent, or no more can be appended.
func (s *purge) run(ctx context.Context) error {
	succeeded := time.Now()
	for backoff.SleepOrWake(ctx, batchInterval, s.wake) == nil {
		released, err := s.appendBatch(ctx)
		if err == nil {
			succeeded = time.Now()
		}
		if released || errors.Is(err, errIntentEnded) || time.Since(succeeded) > journal.Window {
			return err
		}
	}
	return ctx.Err()
}

// appendBatch makes one attempt to append the queue, and to renew or release the intent.
func (s *purge) appendBatch(ctx context.Context) (released bool, err error) {
	l, err := s.worker.connect(ctx)
	if err != nil {
		return false, err
	}
	// Each batch must be taken after the previous one became visible; see [journal.AwaitDeletions]. After a failed
	// attempt that is uncertain, so read the journal first.
	q := journal.Query{Keys: []string{journal.IntentKey(l.Prefix)}}
	before, err := l.view(ctx, q)
	if err != nil {
		return false, err
	}
	if err := backoff.Sleep(ctx, before.Delay); err != nil {
		return false, err
	}
	batch, isLast := s.take(before.Intent(l.Prefix).Batches == 0)
	for i := range batch {
		q.Keys = append(q.Keys, batch[i].Key)
	}
	v, err := l.view(ctx, q)
	if err != nil {
		return false, err
	}
	intent := v.Intent(l.Prefix)
	if v.Generation != s.generation || intent.ID != s.intent.ID {
		s.removeAppended(v)
		return false, errIntentEnded
	}
	if intent != before.Intent(l.Prefix) {
		return false, journal.ErrRaced
	}
	next := intent
	next.Batches++
	next.Deadline = v.Clock + journal.IntentTime
	if isLast {
		next.Deadline = 0
	}
	// The intent's operation goes first. Its new ID keeps Append from ignoring the batch as a duplicate.
	ops := append([]journal.Op{next.Op(l.Prefix, s.worker.service.self)}, outstanding(v, l.Prefix, batch)...)
	change := journal.Change{
		Ops: ops, Generation: s.generation, Base: v.End, Deadline: intent.Deadline, Authentic: v.Authentic,
	}
	if err := l.append(ctx, change); err != nil {
		return false, err
	}
	s.remove(len(batch))
	return isLast, nil
}

// outstanding returns the deletions that still need appending: those whose key has had no operation since they were
// queued. A later operation is either the deletion itself, or a concurrent change that must survive.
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

// finish ends the purge, for which run has returned cause. A stopping daemon leaves it to the next.
func (s *purge) finish(cause error) {
	defer close(s.done)
	s.mu.Lock()
	s.state = purgeClosing
	undone := len(s.queue)
	_ = s.file.Close() // it may be nil, and all writes have been checked
	s.mu.Unlock()
	service := s.worker.service
	var loss error
	if service.ctx.Err() == nil {
		_ = os.Remove(queuePath(s.worker) + ".new")      // there is usually none
		_ = service.cfg.Area.Remove(queuePath(s.worker)) // its intent has ended, so a leftover is harmless
		if undone > 0 {
			loss = fmt.Errorf("%d deletions in %q %w: %w", undone, s.intent.Dir, errUndone, cause)
			service.cfg.Logger.Error("cannot add deletions to the journal", "error", loss)
		}
	}
	s.worker.purges.end(s.intent.Dir, loss)
}

// awaitEnd waits until s has ended. It returns at once if s is nil or still holds the intent that is in force.
func (s *purge) awaitEnd(ctx context.Context, inForce journal.Intent) error {
	if s == nil || s.intent.ID == inForce.ID {
		return nil
	}
	select {
	case <-s.done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// purges holds the purge of a prefix on this node, and the outcome of earlier ones.
type purges struct {
	mu      sync.Mutex
	active  *purge // or nil
	loss    error  // not reported yet
	lostDir string
}

func (ss *purges) current() *purge {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	return ss.active
}

// begin makes s the current purge, unless there is another.
func (ss *purges) begin(s *purge) bool {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.active != nil {
		return false
	}
	ss.active = s
	return true
}

func (ss *purges) end(dir string, loss error) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	ss.active = nil
	if loss != nil {
		ss.loss = loss
		ss.lostDir = dir
	}
}

// hurry makes the current purge append its next batch at once.
func (ss *purges) hurry() {
	s := ss.current()
	if s == nil {
		return
	}
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// takeLoss returns and clears the error about undone deletions, if concerns returns true for their directory.
func (ss *purges) takeLoss(concerns func(dir string) bool) error {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if !concerns(ss.lostDir) {
		return nil
	}
	loss := ss.loss
	ss.loss = nil
	return loss
}
