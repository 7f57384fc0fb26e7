package slow

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/meter"
	"github.com/shardwell/shardwell/peer/transfer"
)

func TestDisksOfTheUpstreamExcuseARelay(t *testing.T) {
	// Both do 10 blocks per second while they are busy, including the block that is under way.
	saturated := meter.Reading{Blocks: 9, Busy: time.Second}
	halfIdle := meter.Reading{Blocks: 4, Busy: time.Second / 2}
	tests := []struct {
		name          string
		reads, writes meter.Reading
		linkRate      float64
		want          bool
	}{
		{name: "saturated and slower than the link", reads: saturated, linkRate: 19, want: true},
		{name: "saturated and faster than the link", reads: saturated, linkRate: 9},
		{name: "half idle and much slower", reads: halfIdle, linkRate: 21, want: true},
		{name: "half idle and a little slower", reads: halfIdle, linkRate: 19},
		{name: "writing", writes: saturated, linkRate: 100},
		{name: "nearly idle", reads: meter.Reading{Busy: time.Millisecond}, linkRate: 100},
	}
	for _, tt := range tests {
		w := &watch{last: transfer.Report{Uptime: time.Second, DiskReads: tt.reads, DiskWrites: tt.writes}}
		if got := w.isHeldUpByReads(tt.linkRate); got != tt.want {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}
