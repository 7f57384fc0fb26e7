package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

// isLocalDir reports whether an argument of the warm command is a directory rather than a URI. It fails if ctx ends or
// the mount that contains arg stops responding.
func isLocalDir(ctx context.Context, arg string) (bool, error) {
	if strings.Contains(arg, "://") {
		return false, nil
	}
	var isDir bool
	err := whileResponsive(ctx, arg, control.ResponseTimeout, func() error {
		info, err := os.Stat(arg)
		isDir = (err == nil && info.IsDir()) || os.IsPermission(err)
		return nil
	})
	return err == nil && isDir, err
}

// runWarmDir implements "shardwell warm DIR".
func runWarmDir(cmd *cobra.Command, s streams, opts *options, args []string, force bool) error {
	err := exactArgs("DIR")(cmd, args)
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if f.Name != "control-socket" && f.Name != "config" && f.Name != "force" {
			err = usagef("--%s does not apply to a directory: remove it, or give a URI as root", f.Name)
		}
	})
	if err != nil {
		return err
	}
	cfg, err := opts.load()
	if err != nil {
		return err
	}
	client, err := control.Dial(cmd.Context(), cfg.ControlSocket)
	if err != nil {
		return err
	}
	defer client.Close()
	if dir, err := fuse.Resolve(args[0]); err == nil && fuse.CheckNoStoredLink(args[0]) != nil {
		fmt.Fprintf(s.err, "following a symbolic link to %q\n", dir)
	}
	dir, err := pathForNode(cmd.Context(), client, fuse.Canonical(args[0]))
	if err != nil {
		return err
	}
	meter := newMeter(s.err, "cached")
	last := &warm.Status{}
	node := reconnector{s: s}
	report := func(status *warm.Status) error {
		node.markReachable()
		last = status
		meter.set(status.CachedBytes, status.WantedBytes)
		return nil
	}
	err = node.retry(cmd.Context(), func() error { return client.WarmDir(cmd.Context(), dir, force, report) })
	meter.stop()
	if err != nil {
		return err
	}
	fmt.Fprintf(s.out, "%s, %s, cached on %s%s\n", count(int(last.Objects), "object"), size(last.Bytes),
		count(int(last.Nodes), "node"), zonesOf(last))
	return nil
}

// pathForNode returns the path by which the node knows dir. The two differ in a bind mount, such as a Pod's volume,
// which the node's container cannot see. The node authorizes the result like any other path.
func pathForNode(ctx context.Context, client *control.Client, dir string) (string, error) {
	table, err := fuse.Mounts()
	if err != nil {
		return "", err
	}
	mountPoint, others := mountPointsOf(table, dir)
	if len(others) == 0 {
		return dir, nil
	}
	status, err := client.Status(ctx)
	if err != nil {
		return "", err
	}
	for _, m := range status.Mounts {
		if slices.Contains(others, m.Dir) && isSameDir(m.Dir, mountPoint) { // a subPath shows another directory
			return m.Dir + strings.TrimPrefix(dir, mountPoint), nil
		}
	}
	return dir, nil
}

// mountPointsOf returns the mount point above dir and, for a Shardwell mount, the others of the same file system.
func mountPointsOf(table []fuse.MountEntry, dir string) (own string, others []string) {
	var innermost fuse.MountEntry
	for _, e := range table {
		if strings.HasPrefix(dir+"/", e.Dir+"/") && len(e.Dir) >= len(innermost.Dir) {
			innermost = e
		}
	}
	for _, e := range table {
		if e.Ours() && e.Device == innermost.Device && e.Dir != innermost.Dir {
			others = append(others, e.Dir)
		}
	}
	return innermost.Dir, others
}

func isSameDir(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}
