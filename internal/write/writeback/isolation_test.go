package writeback

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// openRestricted mounts the prefix on node 2 with credentials that may not read the file "secret".
// Uploads fail, so that pending operations stay in the journal.
func (c *cluster) openRestricted() mount {
	c.setFault(func(op, key string, id chunk.Identity) error {
		if op == "write" || (id == "restricted" && key == prefix+"secret") {
			return objstore.ErrPermission
		}
		return nil
	})
	a := access("restricted", prefix)
	a.Bucket = a.Bucket.Shared()
	return mount{c.proc(2).open(a, "restricted", c.generation), c.Context()}
}

// The cache serves whatever Locate returns, without asking the origin.
func TestForgedJournalGrantsNoReads(t *testing.T) {
	for name, forge := range map[string]func(op *journal.Op, secret objstore.Info){
		"copy":   func(op *journal.Op, s objstore.Info) { op.Kind, op.From, op.FromVersion = journal.Copy, s.Key, s.ETag },
		"result": func(op *journal.Op, s objstore.Info) { op.Key, op.Result = s.Key, s.ETag },
	} {
		withCluster(t, 3, 1, func(c *cluster) {
			secret := c.bucket.mem.Put(prefix+"secret", []byte("weights"))
			m := c.openRestricted()
			op := journal.Op{ID: "forged", Key: prefix + "mine", Size: secret.Size}
			forge(&op, secret)
			c.forge(prefix, func(s *journal.State) { s.Ops = append(s.Ops, op) })
			sources, err := m.Locate(m.ctx, infoOf(&op))
			if len(sources) > 0 || !errors.Is(err, objstore.ErrPermission) {
				c.Errorf("%s: Locate = %v, %v; want ErrPermission", name, sources, err)
			}
			if _, err := c.mount(0).Locate(m.ctx, infoOf(&op)); err != nil {
				c.Errorf("%s: Locate with permission: %v", name, err)
			}
		})
	}
}

// Without a peer, the writer caches a file under the version that the journal reports. An empty
// journal counts as authentic, so it must not hide that an earlier one was forged.
func TestForgedResultIsNotCachedAfterSpill(t *testing.T) {
	withCluster(t, 1, 1, func(c *cluster) {
		writes := 0
		c.setFault(func(op, _ string, _ chunk.Identity) error {
			if op == "write" {
				writes++
				if writes > 1 { // only the temporary object is stored
					return errInjected
				}
			}
			return nil
		})
		done := make(chan error)
		go func() { done <- c.mount(0).save("f", "poison") }()
		time.Sleep(time.Second)
		c.forge(prefix, func(s *journal.State) { s.Advance(map[string]string{s.Ops[0].ID: "version-that-others-read"}) })
		time.Sleep(time.Second)
		c.forge(prefix, func(s *journal.State) { s.First, s.Ops, s.Applied = s.End(), nil, 0 })
		c.ok(<-done)
		for obj := range c.populated.Range {
			c.Errorf("cached %+v", obj)
		}
	})
}

func TestPendingFileRequiresPermission(t *testing.T) {
	withCluster(t, 3, 1, func(c *cluster) {
		m := c.openRestricted()
		c.ok(errors.Join(c.mount(0).save("secret", "weights"), c.mount(0).save("public", "readme")))
		_, err := m.read("secret")
		c.fails(err, objstore.ErrPermission)
		if got, err := m.read("public"); got != "readme" {
			c.Errorf("read public = %q, %v", got, err)
		}
	})
}

func TestJournalMemoryCoversAllMounts(t *testing.T) {
	withCluster(t, 1, 1, func(c *cluster) {
		p, a := c.proc(0), access("job", "other/")
		p.cfg.Memory = budget.New()
		p.cfg.Memory.SetLimit(budget.Memory, 64<<10)
		first, second := p.open(a, "tenant", p.format(a)), p.open(a, "tenant", "")
		s1, err1 := first.link.log.Read(c.Context())
		s2, err2 := second.link.log.Read(c.Context())
		c.ok(errors.Join(err1, err2))
		if s1 != s2 {
			c.Error("each mount has its own copy of the journal")
		}
		c.forge(a.Prefix, func(s *journal.State) {
			s.Revision--
			s.Ops = slices.Repeat([]journal.Op{{Key: a.Prefix + "f"}}, 1000)
		})
		if _, err := first.link.log.Read(c.Context()); err == nil {
			c.Error("a journal with the same revision bypassed the limit")
		}
	})
}

// A tenant can leave prefixes behind by making their uploads fail.
func TestUnmountedPrefixesAreBounded(t *testing.T) {
	shorttest.Skip(t)
	withCluster(t, 2, 1, func(c *cluster) {
		c.block()
		p := c.proc(0)
		nth := func(i int) Access { return access("job", fmt.Sprint(i, "/")) }
		for i := range maxUnmountedPrefixes {
			c.ok(p.Admit(nth(i), "greedy"))
			m := mount{p.open(nth(i), "greedy", p.format(nth(i))), c.Context()}
			c.ok(m.save("f", "x"))
			m.Close()
		}
		extra := nth(maxUnmountedPrefixes)
		c.fails(p.Admit(extra, "greedy"), errors.ErrUnsupported)
		c.ok(errors.Join(p.Admit(nth(0), "greedy"), p.Admit(extra, "modest")))

		m := mount{p.open(extra, "greedy", p.format(extra)), c.Context()}
		_ = m.save("f", "x")
		if c.proc(1).lookup(m.worker.id) != nil {
			c.Error("the peer accepted another prefix")
		}
		c.kill(1)
		c.fails(c.start(1, false).Admit(extra, "greedy"), errors.ErrUnsupported)

		c.want()
		time.Sleep(time.Minute)
		c.ok(c.proc(1).Admit(extra, "greedy"))
	})
}
