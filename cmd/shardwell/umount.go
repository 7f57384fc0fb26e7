package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/control"
)

func newUmount(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "umount DIR",
		Short: "Unmount a dataset",
		Long: `Unmount DIR. The command fails if the mount is in use. It also removes a stale mount whose node
has died.`,
		Args: exactArgs("DIR"),
	}
	opts := configured(cmd, config.ScopeClient)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		cfg, err := opts.load()
		if err != nil {
			return err
		}
		dir, err := filepath.Abs(args[0])
		if err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
		return runUmount(cmd.Context(), s, cfg, dir)
	}
	return cmd
}

func runUmount(ctx context.Context, s streams, cfg config.Resolved, dir string) error {
	m, mounted := fuse.FindMount(dir)
	if real, err := filepath.EvalSymlinks(dir); !mounted && err == nil {
		m, mounted = fuse.FindMount(real)
	}
	if !mounted {
		return fmt.Errorf("%s: nothing is mounted there", dir)
	}
	if !m.Ours() {
		return fmt.Errorf("%s: a file system of type %s is mounted there: use umount(8)", dir, m.Type)
	}
	client, err := control.Dial(ctx, cfg.ControlSocket)
	if err == nil {
		defer client.Close()
		if err := client.Umount(ctx, m.Dir); err != nil {
			return err
		}
		fmt.Fprintf(s.err, "unmounted %s from %s\n", m.URI(), m.Dir)
		return nil
	}
	if !errors.Is(err, control.ErrNoNode) || fuse.Connected(m.Dir) {
		return err
	}
	if err := fuse.UnmountDir(m.Dir, true); err != nil {
		return err
	}
	fmt.Fprintf(s.err, "removed the stale mount of %s\n", m.URI())
	return nil
}
