package main

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/fuse"
)

// unmountAll lazily unmounts everything under dir and returns the failures.
func unmountAll(dir string) []string {
	all, err := fuse.Mounts()
	if err != nil {
		return []string{err.Error()}
	}
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		dir = real // the mount table has resolved paths
	}
	var left []string
	for _, m := range slices.Backward(all) {
		if !strings.HasPrefix(m.Dir, dir+"/") {
			continue
		}
		if err := fuse.UnmountDir(m.Dir, true); err != nil {
			left = append(left, m.Dir+": "+err.Error())
		}
	}
	return left
}
