package writeback

import (
	"cmp"
	"slices"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
)

// appendDelay is how long the upload of a growing file waits for further appends.
const appendDelay = 2 * time.Second

// A task is one operation, or several appends to one file of which only the last is stored.
type task struct {
	ops        []*journal.Op
	start, end uint64 // positions of the first and the last operation
}

func (t task) first() *journal.Op { return t.ops[0] }
func (t task) last() *journal.Op  { return t.ops[len(t.ops)-1] }

// tasksOf returns the remaining work, ordered by each task's last operation. Appends to a file are
// merged if only appends lie between them. The tasks from index open on may still grow.
func tasksOf(s *journal.State) (tasks []task, open int) {
	appends := make(map[string]int) // index of the open task, by key
	for position := s.Head(); position < s.End(); position++ {
		op := &s.Since(position)[0]
		if op.Done {
			continue
		}
		if i, ok := appends[op.Key]; ok && op.IsAppend {
			tasks[i].ops, tasks[i].end = append(tasks[i].ops, op), position
			continue
		}
		if tasks = append(tasks, task{[]*journal.Op{op}, position, position}); op.IsAppend {
			appends[op.Key] = len(tasks) - 1
		} else {
			clear(appends)
			open = len(tasks)
		}
	}
	slices.SortFunc(tasks, func(a, b task) int { return cmp.Compare(a.end, b.end) })
	return tasks, open
}

// plan returns the tasks to run before the next update of the journal. The groups run in order, and
// the tasks of a group concurrently. If there are none, wait is the time until there will be.
//
// No two tasks involve the same name. After a crash, the next leader can therefore tell from each
// object alone whether its task has run.
func plan(s *journal.State, now time.Time) (groups [][]task, wait time.Duration) {
	tasks, open := tasksOf(s)
	if open < len(tasks) {
		oldest := slices.MinFunc(tasks[open:], func(a, b task) int { return cmp.Compare(a.start, b.start) })
		if age := now.Sub(time.Unix(0, oldest.first().Time)); age >= 0 && age < appendDelay {
			tasks, wait = tasks[:open], appendDelay-age
		}
	}
	names := make(map[string]bool)
	var start, end uint64 // the least of each among the tasks of the last group
	postponed := false    // a task of the last group has to wait for the next plan
	for _, t := range tasks {
		op := t.last()
		// Only an append may overtake the earlier operations of a task.
		if len(groups) == 0 || op.After > end || op.After > start && !op.IsAppend {
			if postponed || len(groups) > 0 && isLarge(op) { // record the progress before a long wait
				break
			}
			groups, start, end = append(groups, nil), t.start, t.end
		}
		if start = min(start, t.start); names[op.Name()] || names[op.From] {
			postponed = true
		} else {
			groups[len(groups)-1] = append(groups[len(groups)-1], t)
		}
		if names[op.Name()] = true; op.From != "" {
			names[op.From] = true
		}
	}
	return groups, wait
}
