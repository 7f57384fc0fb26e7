package writeback

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
)

const oldContent = "old"

// fill stores files in dir without the journal.
func (c *cluster) fill(dir string, count int) (files []objstore.Info) {
	c.bucket.locked(func() {
		for i := range count {
			key := fmt.Sprint(prefix, dir, i)
			c.bucket.content[key] = oldContent
			files = append(files, c.bucket.mem.Put(key, []byte(oldContent)))
		}
	})
	return files
}

func nameOf(info objstore.Info) string { return info.Key[len(prefix):] }

// A removal is a directory whose files one node deletes in a fault schedule.
type removal struct {
	dir  string
	node int
	// deleted has the names whose deletion was acknowledged and that were not written again. The value
	// says whether the file was seen afterwards.
	deleted map[string]bool
}

// removeTrees deletes directories while other nodes read and rewrite the deleted names. A marker
// follows each directory.
func (j *job) removeTrees() {
	for round := range 3 {
		r := &removal{dir: fmt.Sprint("old", round, "/"), node: j.intN(len(j.disks)), deleted: make(map[string]bool)}
		j.modelMu.Lock()
		j.removals = append(j.removals, r)
		j.modelMu.Unlock()
		pause := 1 << j.intN(8)
		for _, info := range j.fill(r.dir, streakLength+j.intN(32)) {
			if j.on(r.node, func(m mount) error { return m.Unlink(m.ctx, info, cleanerID) }) == nil {
				j.useDeleted(r, nameOf(info))
			}
			time.Sleep(time.Duration(j.intN(pause)) * time.Millisecond)
		}
		_ = j.save(r.dir+"done", "")
	}
}

// useDeleted records an acknowledged deletion, and sometimes uses the name at once on any node.
func (j *job) useDeleted(r *removal, name string) {
	var content string
	switch j.intN(24) {
	case 0: // the same content has the same version, so the deletion's condition does not protect it
		j.modelMu.Lock()
		j.allowed[name] = []string{absent, oldContent}
		j.modelMu.Unlock()
		err := j.save(name, oldContent)
		j.modelMu.Lock()
		defer j.modelMu.Unlock()
		if errors.Is(err, errStale) {
			j.other = append(j.other, name+" conflicted with its earlier deletion")
		}
		return
	case 1:
		_ = j.do(nil, func(m mount) (err error) {
			content, err = m.read(name)
			return err
		})
	}
	j.modelMu.Lock()
	defer j.modelMu.Unlock()
	j.acknowledged++
	r.deleted[name] = content == oldContent
}

// noteSurvivors records the deleted files that a later marker has overtaken. It requires both locks.
func (j *job) noteSurvivors() {
	for _, r := range j.removals {
		if j.bucket.file(r.dir+"done") == absent {
			continue
		}
		for name := range r.deleted {
			r.deleted[name] = r.deleted[name] || j.bucket.file(name) != absent
		}
	}
}

// checkRemovals checks that each deletion was either applied in order, or undone with a log message, a lost node or a
// power cut to explain it. It requires the bucket's lock.
func (j *job) checkRemovals() {
	for _, r := range j.removals {
		wasReported := j.log.contains(r.dir + `\" were undone`)
		mayBeUndone := wasReported || r.node == j.gone || slices.Contains(j.powerCuts, r.node)
		for name, seen := range r.deleted {
			exists := j.bucket.file(name) != absent
			switch {
			case exists && !mayBeUndone:
				j.lost = append(j.lost, "the deletion of "+name)
			case exists:
				j.undone++
			case seen:
				j.broken = append(j.broken, name+" was deleted after it had been seen or overtaken")
			}
		}
	}
}

// SEMANTICS D17: With `--durability peer`, `unlink` normally waits until the deletion is recorded in the bucket. After
// one process has made 16 deletions in a row, as in `rm -r`, the node queues that process's further ones on its own
// disk, except for the first in each directory. Queued deletions survive a daemon restart of less than 30 s. After a
// longer one or a power cut, the files can reappear.
func TestQueuedDeletions(t *testing.T) {
	// Node 0 has just deleted the files, and the last ones are in its queue.
	for name, test := range map[string]func(c *cluster, files []objstore.Info, last string){
		"lookup":       func(c *cluster, _ []objstore.Info, last string) { c.wantDeleted(2, last) },
		"local lookup": func(c *cluster, _ []objstore.Info, last string) { c.wantDeleted(0, last) },
		"listing": func(c *cluster, _ []objstore.Info, _ string) {
			exists, err := c.rankOn(2, "peer", nil).isDir(prefix + "d/")
			if exists || err != nil {
				c.Errorf("the directory has entries: %v", err)
			}
		},
		"sync": func(c *cluster, files []objstore.Info, last string) {
			p, err := c.mount(2).Progress(c.Context(), 0)
			for end := p.End; err == nil && p.Changes > 0; time.Sleep(10 * time.Millisecond) {
				p, err = c.mount(2).Progress(c.Context(), end)
			}
			c.ok(err)
			c.wantNow(last, absent)
		},
		"snapshot": func(c *cluster, _ []objstore.Info, last string) {
			w, _ := c.mount(2).link.writer()
			c.ok(journal.Wait(c.Context(), w, prefix))
			c.wantNow(last, absent)
		},
		"same content again": func(c *cluster, _ []objstore.Info, last string) {
			c.ok(c.mount(2).save(last, oldContent))
			c.want(last, oldContent)
		},
		"later change": func(c *cluster, files []objstore.Info, _ string) {
			c.ok(c.mount(2).save("marker", ""))
			c.want("marker", "")
			c.bucket.locked(func() {
				if slices.Index(c.bucket.history, prefix+"marker") != len(files) {
					c.Errorf("changed %q, want the marker last", c.bucket.history)
				}
			})
		},
		"kill": func(c *cluster, _ []objstore.Info, last string) {
			c.kill(0)
			time.Sleep(takeoverTime + time.Second)
			c.start(0, true)
			c.wantDeleted(0, last)
			c.want(last, absent)
		},
		"unmount": func(c *cluster, _ []objstore.Info, last string) {
			c.proc(0).client.Close()
			c.want(last, absent)
		},
		"late return": testLateReturn,
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 3, 1, func(c *cluster) {
				files := c.fill("d/", 2*streakLength)
				for _, info := range files {
					c.ok(c.mount(0).Unlink(c.Context(), info, cleanerID))
				}
				last := files[len(files)-1]
				s := c.proc(0).client.worker.purges.current()
				if s == nil || !s.hasQueued(last.Key) {
					t.Fatal("the last deletion is not in the queue")
				}
				test(c, files, nameOf(last))
			})
		})
	}
}

// The power fails right after a single deletion that follows a bulk deletion on the same mount.
func TestSingleDeletionSurvivesPowerCut(t *testing.T) {
	for name, test := range map[string]struct {
		bulk, single uint32
		marker       string
		pause        time.Duration
	}{
		"other process":                 {cleanerID, jobID, "lock", 0},
		"other process, same directory": {cleanerID, jobID, "d/lock", 0},
		"unknown processes":             {0, 0, "d/lock", 0},
		"same process":                  {cleanerID, cleanerID, "lock", 0},
		"same process, after a pause":   {cleanerID, cleanerID, "d/lock", 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 3, 1, func(c *cluster) {
				marker := c.fill(test.marker, 1)[0]
				for _, info := range c.fill("d/", 2*streakLength) {
					c.ok(c.mount(0).Unlink(c.Context(), info, test.bulk))
				}
				time.Sleep(test.pause)
				c.ok(c.mount(0).Unlink(c.Context(), marker, test.single))
				c.cutPower(0)
				c.start(0, true)
				c.wantDeleted(2, nameOf(marker))
				c.want(nameOf(marker), absent)
			})
		})
	}
}

func (c *cluster) wantDeleted(node int, name string) {
	c.Helper()
	got, err := c.mount(node).read(name)
	if got != absent || err != nil {
		c.Errorf("read %s = %q, %v", name, got, err)
	}
}

// Once a job has seen a file, the file must stay, even if a node restarts with a queued deletion of it.
func testLateReturn(c *cluster, _ []objstore.Info, last string) {
	c.kill(0)
	got, err := c.mount(2).read(last)
	if got != oldContent || err != nil {
		c.Fatalf("read %s = %q, %v", last, got, err)
	}
	c.start(0, true)
	p, err := c.mount(0).Progress(c.Context(), 0)
	if !strings.Contains(p.Fatal, errUndone.Error()) {
		c.Errorf("progress = %+v, %v", p, err)
	}
	c.ok(c.mount(0).Flush(c.Context()))
	c.want(last, oldContent)
}

// A slow upload holds back the deletions that follow it on another node.
func TestQueuedDeletionsFollowEarlierSaves(t *testing.T) {
	withCluster(t, 3, 1, func(c *cluster) {
		files := c.fill("d/", 2*streakLength)
		for i, info := range files {
			if i == len(files)-1 {
				c.ok(c.mount(2).save("new", large))
			}
			c.ok(c.mount(0).Unlink(c.Context(), info, cleanerID))
		}
		c.want("new", large)
		c.bucket.locked(func() {
			if c.bucket.history[len(files)] != files[len(files)-1].Key {
				c.Errorf("changed %q, want the deletion last", c.bucket.history)
			}
		})
	})
}

// A job deletes a marker before its data, on a mount that has just deleted many other files.
func TestFirstQueuedDeletionPrecedesTheOthers(t *testing.T) {
	for seed := range uint64(4) {
		withCluster(t, 3, seed, func(c *cluster) {
			files := slices.Concat(c.fill("other/", streakLength), c.fill("step/marker", 1), c.fill("step/", 8))
			for _, info := range files {
				c.ok(c.mount(0).Unlink(c.Context(), info, cleanerID))
			}
			c.want()
			c.bucket.locked(func() {
				if got := c.bucket.history[streakLength:]; got[0] != files[streakLength].Key {
					c.Errorf("seed %d: deleted %q, want the marker first", seed, got)
				}
			})
		})
	}
}

// A change that started before a deletion can enter the journal while that is in the queue.
func TestOutstandingSparesChangedKeys(t *testing.T) {
	deletion := func(key string) journal.Op { return journal.Op{Kind: journal.Delete, Key: prefix + key, After: 5} }
	v := &journal.View{Entries: []journal.Entry{
		{Key: prefix + "before", Position: 4},
		{Key: prefix + "after", Position: 5},
	}}
	got := outstanding(v, prefix, []journal.Op{deletion("before"), deletion("after"), deletion("../outside")})
	if !slices.Equal(got, []journal.Op{deletion("before")}) {
		t.Errorf("outstanding = %+v", got)
	}
}
