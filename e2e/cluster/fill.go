package cluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

const (
	fillFiles   = 120             // for each node; enough to divide evenly
	releaseTime = 4 * time.Second // a dataset stays protected for 3 s after its last unmount
)

// FillBytes returns how much data [Cluster.Fill] creates for each node.
func FillBytes(cacheBytes int64) int64 { return cacheBytes * 3 / 2 }

// Fill fills the caches, of cacheBytes each, with files that it creates in dir. The nodes must have dir as an
// --origin-dir. If mounted is true, the files stay mounted on the first node.
func (c *Cluster) Fill(dir string, cacheBytes int64, mounted bool) error {
	for i := range len(c.Nodes) * fillFiles {
		path := filepath.Join(dir, fmt.Sprint(i))
		if err := errors.Join(os.WriteFile(path, nil, 0o644), os.Truncate(path, FillBytes(cacheBytes)/fillFiles)); err != nil {
			return err
		}
	}
	mount, err := c.Nodes[0].Mount("file://" + dir)
	if err != nil {
		return err
	}
	if output, err := exec.Command("sh", "-c", `cat "$0"/* >/dev/null`, mount).CombinedOutput(); err != nil {
		return fmt.Errorf("cluster: fill the caches: %w: %s", err, output)
	}
	if !mounted {
		if err := c.Nodes[0].Umount(mount); err != nil {
			return err
		}
		time.Sleep(releaseTime)
	}
	for _, n := range c.Nodes {
		status, err := n.Status()
		if err != nil {
			return err
		}
		if used := status.Disks[0].UsedBytes; used < cacheBytes*3/4 {
			return fmt.Errorf("cluster: the cache of %s has only %d of %d bytes", n.Name, used, cacheBytes)
		}
	}
	return nil
}
