package node

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/peer/cluster"
)

func TestNextStampsSince(t *testing.T) {
	now := time.Now()
	notBegun := time.Unix(0, cluster.StampsNotBegun)
	recent, old := now.Add(-time.Minute), now.Add(-time.Hour)
	for name, c := range map[string]struct {
		own, earliest time.Time
		mayBegin      bool
		want          time.Time
	}{
		"during an upgrade":                         {own: notBegun, want: notBegun},
		"after the upgrade":                         {own: notBegun, mayBegin: true, want: now},
		"before the node sees its own announcement": {own: recent, mayBegin: true, want: recent},
		"another node has begun earlier":            {own: recent, earliest: old, want: old},
		"the node has begun first":                  {own: old, earliest: old, want: old},
		"the node was alone during an upgrade":      {own: recent, want: notBegun},
		"another node is rolled back later":         {own: old, want: old},
	} {
		if got := nextStampsSince(c.own, c.earliest, c.mayBegin, now); !got.Equal(c.want) {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
