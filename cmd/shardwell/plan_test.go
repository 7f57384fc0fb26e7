package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/fuse"
)

// A shard may be relative to DIR, relative to the working directory, or a URI.
func TestPlanShardNames(t *testing.T) {
	for _, tt := range []struct{ dir, shard, want string }{
		{"m1", "m1/pf/a.tar", "pf/a.tar"},
		{"./m1/", "m1/a.tar", "a.tar"},
		{"m1/pf", "./m1/pf/a.tar", "a.tar"},
		{"../m1", "../m1/a.tar", "a.tar"},
		{"m1", "pf/a.tar", "pf/a.tar"},
		{"m1", "m10/a.tar", "m10/a.tar"},
		{".", "pf/a.tar", "pf/a.tar"},
		{"/m1", "/m1/pf/a.tar", "pf/a.tar"},
		{"/m1", "m1/a.tar", "m1/a.tar"},
		{"m1", "s3://b/p/a.tar", "a.tar"},
		{"m1", "../a.tar", ""},
		{"../m1", "../m2/a.tar", ""},
		{"/m1", "/m2/a.tar", ""},
	} {
		got, err := nameIn(tt.dir, "s3://b/p", tt.shard)
		if got != tt.want || (err == nil) != (tt.want != "") {
			t.Errorf("%s of %s: %q, %v, want %q", tt.shard, tt.dir, got, err, tt.want)
		}
	}
}

func TestPlanHelpStatesLimit(t *testing.T) {
	if help := newPlan(streams{}).Long; !strings.Contains(help, fmt.Sprintf("most %d names", fuse.MaxPlanNames)) {
		t.Error(help)
	}
}
