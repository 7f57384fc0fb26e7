package writable

import (
	"testing"
	"testing/synctest"
)

func TestRenameBlocksOnlyItsTrees(t *testing.T) {
	keys := func(keys ...string) func() []string { return func() []string { return keys } }
	tests := []struct {
		key                 string
		keyWaits, treeWaits bool
	}{
		{"a/6.tmp", true, true}, {"a/6.tmp/x/y", true, true}, {"a/6/x", true, true}, {"a", false, true},
		{"a/60", false, false}, {"a/6.tmp2/x", false, false}, {"b", false, false},
	}
	// waits reports whether second waits for first.
	waits := func(first, second func() func()) bool {
		unlock := first()
		done := make(chan struct{})
		go func() {
			second()()
			close(done)
		}()
		synctest.Wait()
		defer func() { <-done }()
		defer unlock()
		select {
		case <-done:
			return false
		default:
			return true
		}
	}
	synctest.Test(t, func(t *testing.T) {
		var l pathLocks
		rename := func() func() { return l.lockTrees(keys("a/6.tmp", "a/6")) }
		for _, tt := range tests {
			use := func() func() { return l.lockKeys(keys(tt.key)) }
			move := func() func() { return l.lockTrees(keys(tt.key)) }
			if waits(rename, use) != tt.keyWaits || waits(use, rename) != tt.keyWaits {
				t.Errorf("use of %s: want waiting = %v", tt.key, tt.keyWaits)
			}
			if waits(rename, move) != tt.treeWaits {
				t.Errorf("rename of %s: want waiting = %v", tt.key, tt.treeWaits)
			}
		}
	})
}
