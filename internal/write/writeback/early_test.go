package writeback

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
)

// The read leases of an idle journal end while a large file is being written, and not during its close.
func TestLargeWriteLeadsEarly(t *testing.T) {
	withCluster(t, 2, 1, func(c *cluster) {
		m := c.mount(0)
		f, err := m.Create()
		c.ok(err)
		defer f.Close()
		c.ok(f.Truncate(m.ctx, earlyLeadBytes))
		time.Sleep(time.Minute)
		m.Stream(f, "", "")
		time.Sleep(expectTime / 2)
		v, err := m.link.view(m.ctx, journal.Query{})
		c.ok(err)
		if v.Leader != m.worker.service.self || v.Delay != 0 {
			t.Errorf("the leader is %q, and a change would wait for %v", v.Leader, v.Delay)
		}
		time.Sleep(time.Minute)
		if s, _ := m.worker.current(); s.Leader != "" {
			t.Errorf("%s still leads, although the file was never stored", s.Leader)
		}
	})
}
