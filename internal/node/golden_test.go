package node

import (
	"os"
	"testing"
	"time"
)

// Version 0.8 (commit 0d469b0a) saved these files after and before it began to use stamps. Never regenerate them.
func TestGoldenStampsSince(t *testing.T) {
	t.Parallel()
	n := startCluster(t, newOrigin(t, nil).URL(), 1, nil)[0]
	load := func(name string) time.Time {
		data, err := os.ReadFile("testdata/0.8/" + name)
		if err == nil {
			err = n.disks.WriteState("stamps-since", data)
		}
		if err != nil {
			t.Fatal(err)
		}
		return n.savedStampsSince()
	}
	if got, want := load("stamps-since"), time.Unix(1_750_000_000, 123); !got.Equal(want) {
		t.Errorf("got %v, want %v", got, want)
	}
	start := time.Now()
	if got := load("stamps-not-begun"); got.Before(start) || got.After(time.Now()) {
		t.Errorf("a node that had not begun got %v, want the present", got)
	}
}
