package main

import (
	"context"
	"fmt"
	"os"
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
		isDir = err == nil && info.IsDir() || os.IsPermission(err)
		return nil
	})
	return err == nil && isDir, err
}

// runWarmDir implements "shardwell warm DIR".
func runWarmDir(cmd *cobra.Command, s streams, opts *options, args []string) error {
	err := exactArgs("DIR")(cmd, args)
	cmd.Flags().Visit(func(f *pflag.Flag) {
		if f.Name != "control-socket" && f.Name != "config" {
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
	meter := newMeter(s.err, "cached")
	last := &warm.Status{}
	err = client.WarmDir(cmd.Context(), fuse.Canonical(args[0]), func(status *warm.Status) error {
		last = status
		meter.set(status.CachedBytes, status.WantedBytes)
		return nil
	})
	meter.stop()
	if err != nil {
		return err
	}
	fmt.Fprintf(s.out, "%s, %s, cached on %s%s\n", count(int(last.Objects), "object"), size(last.Bytes),
		count(int(last.Nodes), "node"), zonesOf(last))
	return nil
}
