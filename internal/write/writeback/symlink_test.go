package writeback

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
)

func (m mount) symlink(target, name string) error {
	_, err := m.PutLink(m.ctx, m.link.Prefix+name, target, "")
	return err
}

func (c *cluster) wantLink(m mount, name, target string) {
	c.Helper()
	if info, err := m.lookup(name); err != nil || info.LinkTarget != target {
		c.Errorf("%s = %+v, %v; want a link to %q", name, info, err, target)
	}
}

func TestLinkFollowsItsCheckpointAndOutlastsItsNode(t *testing.T) {
	withCluster(t, 3, 1, func(c *cluster) {
		c.block()
		m := c.mount(0)
		c.ok(m.save("step", large))
		c.ok(errors.Join(m.symlink("step", "temp"), m.rename("temp", "latest")))
		c.wantLink(c.mount(2), "latest", "step")
		c.kill(0)
		c.setFault(nil)
		if !c.settle() {
			c.Fatal("the upload does not end")
		}
		c.wantLink(c.mount(2), "latest", "step")
		c.bucket.locked(func() {
			if c.bucket.history[0] != prefix+"step" || !slices.Contains(c.bucket.history, prefix+"latest") {
				c.Errorf("the bucket was changed in the order %q", c.bucket.history)
			}
		})
	})
}

func TestDiscardKeepsLinks(t *testing.T) {
	withCluster(t, 4, 1, func(c *cluster) {
		c.block()
		m := c.mount(2)
		c.ok(c.mount(0).save("step", large))
		c.ok(errors.Join(m.symlink("step", "temp"), m.rename("temp", "latest")))
		c.kill(0, 1)
		c.setFault(nil)
		time.Sleep(3 * stuckAfter)
		c.ok(m.Discard(m.ctx))
		m = c.remount(2)
		c.want("latest", absent)
		c.wantLink(m, journal.LostAndFound+c.generation+"/latest", "step")
	})
}
