package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/shardwell/shardwell/internal/config"
)

// drainedFile marks the cache directories of a node that has left its cluster for good.
const drainedFile = "drained"

// ErrDrained indicates that a node must not start, because it was drained.
var ErrDrained = errors.New("this node was drained")

// CheckNotDrained returns an error that matches [ErrDrained] if a cache directory in cfg is marked as drained. Without
// this check, a supervisor that restarts the process would undo the drain. An unresponsive directory is skipped, so
// that it cannot keep the node from starting.
func CheckNotDrained(cfg config.Config) error {
	for _, dir := range cfg.CacheDirs {
		path := filepath.Join(dir.Path, drainedFile)
		if existsWithin(path, time.Duration(cfg.DiskTimeout)) {
			return fmt.Errorf("%w: to let it join the cluster again, delete %s", ErrDrained, path)
		}
	}
	return nil
}

// existsWithin reports whether stat finds path before the timeout. It abandons a call that hangs.
func existsWithin(path string, timeout time.Duration) bool {
	found := make(chan bool, 1)
	go func() {
		_, err := os.Stat(path)
		found <- err == nil
	}()
	select {
	case exists := <-found:
		return exists
	case <-time.After(timeout):
		return false
	}
}

// markDrained records the drain in the first cache directory that can be written.
func (n *Node) markDrained() {
	for _, dir := range n.disks.Dirs() {
		err := dir.WriteState(drainedFile, nil)
		if err == nil {
			return
		}
		n.log.Warn("cannot record the drain; a restart may undo it", "directory", dir.Path(), "error", err)
	}
}
