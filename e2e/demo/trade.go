package main

import (
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse"
)

// trade does what the Python package's Loader does for a dataset of one window, since the demo needs no Python. It
// gives each node the shards that it owns, up to its share, and then the surplus of the others. The result is in the
// order that epoch expects. Each worker's shards become a plan.
func (c *cluster) trade(nodes int, shards []sourceFile) ([]sourceFile, error) {
	if !c.mounts {
		return shards, nil
	}
	share := len(shards) / nodes
	lists := make([][]sourceFile, nodes)
	var surplus []sourceFile
	for _, f := range shards {
		owner := slices.IndexFunc(c.all[:nodes], func(m *member) bool { return m.owns(f) })
		if owner >= 0 && len(lists[owner]) < share {
			lists[owner] = append(lists[owner], f)
		} else {
			surplus = append(surplus, f)
		}
	}
	for node := range lists {
		missing := share - len(lists[node])
		lists[node] = append(lists[node], surplus[:missing]...)
		surplus = surplus[missing:]
		if err := c.all[node].plan(lists[node]); err != nil {
			return nil, err
		}
	}
	return slices.Concat(lists...), nil
}

// owns reports whether the node's mount names that node as the owner of f.
func (m *member) owns(f sourceFile) bool {
	attribute := func(name string) string {
		value := make([]byte, 64)
		n, _ := unix.Getxattr(filepath.Join(m.mount, f.key), name, value) // reading the shard reports any error
		return string(value[:max(0, n)])
	}
	node := attribute("user.shardwell.node")
	return node != "" && node == attribute("user.shardwell.owners")
}

// plan tells the node's mount which of its shards each worker will read.
func (m *member) plan(shards []sourceFile) error {
	dir, err := unix.Open(m.mount, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	plans := make([]fuse.Plan, workersPerNode)
	for i, f := range shards {
		worker := i * workersPerNode / len(shards)
		plans[worker].Label = fmt.Sprint(worker)
		plans[worker].Names = append(plans[worker].Names, f.key)
	}
	for _, p := range plans {
		if err := p.Submit(dir); err != nil {
			return fmt.Errorf("%s: submit a plan: %w", m.name, err)
		}
	}
	return nil
}
