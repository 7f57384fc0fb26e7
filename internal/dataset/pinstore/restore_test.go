package pinstore

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore"
)

func TestOutageCausesNoLongPause(t *testing.T) {
	if isRefusal(pull.ReasonFor(objstore.ErrUnavailable)) || !isRefusal(pull.ReasonFor(objstore.ErrPermission)) {
		t.Error("only a refusal should make reloads back off")
	}
}

// Otherwise, each renewal of any pin would request all refused objects again.
func TestOtherPinsConcernOnlyAGapForLackOfSpace(t *testing.T) {
	pin := func(prefix string, until int64) dataset.Pin {
		return dataset.Pin{Dataset: evict.Dataset{Prefix: prefix}, Until: time.Unix(until, 0)}
	}
	before := []dataset.Pin{pin("incomplete/", 1), pin("other/", 1)}
	otherRenewed := []dataset.Pin{pin("incomplete/", 1), pin("other/", 2)}
	for _, tt := range []struct {
		reason pull.Reason
		after  []dataset.Pin
		want   bool
	}{
		{pull.Forbidden, otherRenewed, false},
		{pull.Forbidden, before[1:], true},
		{pull.NoSpace, before[:1], true},
		{pull.NoSpace, before, false},
	} {
		gap := &Gap{Dataset: before[0].Dataset, Reason: tt.reason}
		if got := gap.mayHaveClosed(false, before, tt.after); got != tt.want {
			t.Errorf("%s, with the pins %v: got %v", tt.reason, tt.after, got)
		}
	}
}
