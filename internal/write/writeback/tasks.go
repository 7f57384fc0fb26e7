package writeback

import (
	"cmp"
	"slices"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
)

// appendDelay is how long the upload of a growing file waits for further appends.
const appendDelay = 2 * time.Second

// A task is one operation, or several appends to one file of which only the last is stored.
type task struct {
	ops        []*journal.Op
	start, end uint64 // positions of the first and the last operation

	encryption    objstore.Encryption // of the mount that made the last operation
	hasEncryption bool                // false if that mount has not recorded it
}

func (t task) first() *journal.Op { return t.ops[0] }
func (t task) last() *journal.Op  { return t.ops[len(t.ops)-1] }

// tasksOf returns the remaining work, ordered by each task's last operation. Appends to a file are merged if only
// appends lie between them. Later appends may still be merged into tasks[open:].
func tasksOf(s *journal.State) (tasks []task, open int) {
	appends := make(map[string]int) // index of the open task, by key
	for position := s.Head(); position < s.End(); position++ {
		op := &s.Since(position)[0]
		if op.Done {
			continue
		}
		i, isOpen := appends[op.Key]
		if isOpen && op.IsAppend {
			tasks[i].ops = append(tasks[i].ops, op)
			tasks[i].end = position
			continue
		}
		tasks = append(tasks, task{ops: []*journal.Op{op}, start: position, end: position})
		if op.IsAppend {
			appends[op.Key] = len(tasks) - 1
		} else {
			clear(appends)
			open = len(tasks)
		}
	}
	slices.SortFunc(tasks, func(a, b task) int { return cmp.Compare(a.end, b.end) })
	return tasks, open
}

// nextTasks returns the tasks to run before the next update of the journal. The groups run in order, and the tasks of a
// group concurrently. If appends are being held back for appendDelay, wait is the remaining delay.
//
// No two tasks involve the same name. After a crash, the next leader can therefore tell from each
// object alone whether its task has run.
func nextTasks(s *journal.State, now time.Time) (groups [][]task, wait time.Duration) {
	tasks, open := tasksOf(s)
	if open < len(tasks) {
		oldest := slices.MinFunc(tasks[open:], func(a, b task) int { return cmp.Compare(a.start, b.start) })
		age := now.Sub(time.Unix(0, oldest.first().Time))
		if age >= 0 && age < appendDelay {
			tasks = tasks[:open]
			wait = appendDelay - age
		}
	}
	p := taskGrouper{names: make(map[string]bool)}
	for _, t := range tasks {
		t.encryption, t.hasEncryption = s.EncryptionAt(t.end)
		if !p.add(t) {
			break
		}
	}
	return p.groups, wait
}

// A groupState describes the last group of a round.
type groupState int

const (
	noGroup         groupState = iota
	groupComplete              // it has every task that was offered
	groupIncomplete            // a task has to wait for the next round, and so do all later groups
)

// A taskGrouper divides tasks into groups.
type taskGrouper struct {
	groups     [][]task
	state      groupState
	start, end uint64          // the least of each among the tasks of the last group
	names      map[string]bool // of all tasks so far
}

// add offers the next task. It reports whether the round can take more.
func (p *taskGrouper) add(t task) bool {
	op := t.last()
	// Only an append may overtake the earlier operations of a task.
	follows := op.After > p.end || (op.After > p.start && !op.IsAppend)
	switch {
	case p.state == groupIncomplete && follows:
		return false
	case p.state == groupComplete && follows && isLarge(op): // record the progress before a long wait
		return false
	case p.state == noGroup || follows:
		p.groups = append(p.groups, nil)
		p.state = groupComplete
		p.start = t.start
		p.end = t.end
	}
	p.start = min(p.start, t.start)
	if p.names[op.Name()] || p.names[op.From] {
		p.state = groupIncomplete
	} else {
		last := len(p.groups) - 1
		p.groups[last] = append(p.groups[last], t)
	}
	p.names[op.Name()] = true
	if op.From != "" {
		p.names[op.From] = true
	}
	return true
}
