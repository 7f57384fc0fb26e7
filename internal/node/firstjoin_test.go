package node

import (
	"math"
	"testing"
	"time"
)

func TestSavedStampsSince(t *testing.T) {
	t.Parallel()
	n := startCluster(t, newOrigin(t, nil).URL(), 1, nil)[0]
	earlier := time.Now().Add(-time.Hour)
	n.saveTime(stampsFile, earlier)
	if got := n.savedStampsSince(); !got.Equal(earlier) {
		t.Errorf("got %v, want the saved time %v", got, earlier)
	}
	n.saveTime(stampsFile, time.Unix(0, math.MaxInt64))
	begun := n.savedStampsSince()
	if again := n.savedStampsSince(); time.Since(begun).Abs() > time.Minute || !again.Equal(begun) {
		t.Errorf("a node that had not begun got %v and then %v, want the present twice", begun, again)
	}
}
