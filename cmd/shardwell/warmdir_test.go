package main

import (
	"fmt"
	"testing"

	"github.com/shardwell/shardwell/fuse"
)

func TestPathsOfBindMounts(t *testing.T) {
	const ours = "shardwell#s3://data"
	table := []fuse.MountEntry{
		{Dir: "/pod", Device: "0:1", Source: ours}, // dead, and covered by the next
		{Dir: "/pod", Device: "0:2", Source: ours},
		{Dir: "/pod/tmp", Device: "0:3", Source: "tmpfs"},
		{Dir: "/node", Device: "0:2", Source: ours},
	}
	for dir, want := range map[string]string{
		"/pod": "/pod[/node]", "/pod/a": "/pod[/node]", "/pod2": "[]", "/pod/tmp/a": "/pod/tmp[]",
	} {
		if got := fmt.Sprint(mountPointsOf(table, dir)); got != want {
			t.Errorf("%s: got %s, want %s", dir, got, want)
		}
	}
}
