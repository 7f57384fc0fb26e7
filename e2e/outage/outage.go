// Package outage reads a pinned dataset while its origin is down.
package outage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/shardwell/shardwell/e2e/cluster"
)

const files = 24

// Options returns the cluster that Run needs.
func Options() cluster.Options {
	return cluster.Options{Nodes: 3, Flags: []string{"--origin-timeout", "15s"}}
}

func key(group, i int) string { return fmt.Sprintf("data/train/%d/%d.bin", group, i) }

func content(key string) []byte { return bytes.Repeat([]byte(key), 20_000) }

// Run pins a dataset with two replicas, stops the origin, and returns the failed reads by
// scenario. Each scenario reads its own files, so that it cannot rely on copies left by another.
func Run(c *cluster.Cluster, bucket string) (map[string][]error, error) {
	uri, dirs := "s3://"+bucket+"/", []string(nil)
	mount := func() error {
		dirs = nil
		for _, n := range c.Nodes {
			dir, err := n.Mount(uri)
			if err != nil {
				return err
			}
			dirs = append(dirs, dir)
		}
		return nil
	}
	scenarios := []struct {
		name    string
		prepare func() error
	}{
		{"existing mount", c.Origin.Stop},
		{"new mount", mount},
		{"all nodes restarted", func() error { return errors.Join(restart(c), mount()) }},
		{"one node killed", func() error {
			dirs = dirs[1:]
			return c.Nodes[0].Kill()
		}},
	}
	for i := range len(scenarios) * files {
		k := key(i/files, i%files)
		if _, err := c.Origin.PutBytes(context.Background(), bucket, k, content(k)); err != nil {
			return nil, err
		}
	}
	if err := mount(); err != nil {
		return nil, err
	}
	if _, err := c.Nodes[0].Run("warm", "--pin", "--replicas", "2", uri+"data/train/"); err != nil {
		return nil, err
	}
	failures := make(map[string][]error)
	for group, s := range scenarios {
		if err := s.prepare(); err != nil {
			return failures, fmt.Errorf("%s: %w", s.name, err)
		}
		failures[s.name] = read(dirs, group)
	}
	return failures, nil
}

func restart(c *cluster.Cluster) error {
	var errs []error
	for _, n := range c.Nodes {
		errs = append(errs, n.Stop())
	}
	for _, n := range c.Nodes {
		errs = append(errs, n.Start())
	}
	return errors.Join(append(errs, c.WaitMembers(len(c.Nodes)))...)
}

// read reads a group of files by name through each mount, and then lists their directory.
func read(dirs []string, group int) []error {
	errs := make([]error, len(dirs)*files)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() {
			k := key(group, i%files)
			got, err := os.ReadFile(filepath.Join(dirs[i/files], k))
			errs[i] = err
			if err == nil && !bytes.Equal(got, content(k)) {
				errs[i] = fmt.Errorf("%s: wrong content", k)
			}
		})
	}
	wg.Wait()
	for _, dir := range dirs {
		if entries, err := os.ReadDir(filepath.Join(dir, filepath.Dir(key(group, 0)))); len(entries) != files {
			errs = append(errs, errors.Join(fmt.Errorf("listed %d of %d files", len(entries), files), err))
		}
	}
	return slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}
