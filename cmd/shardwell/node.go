package main

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/node"
	"github.com/shardwell/shardwell/internal/observe/doctor"
)

func newNode(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "node --cache-dir DIR[=SIZE] [--join HOST[,HOST]] [flags]",
		Short: "Run a cache node",
		Long: `Run the daemon that adds this machine's disks to the cluster, until SIGTERM or SIGINT. Cached data
survives restarts, and a stopped node keeps its share of the ring for --restart-grace. With --no-owner,
--cache-dir is optional: the node then reads from the other members and caches only in memory.`,
		Example: `  shardwell node --cache-dir /nvme/shardwell=2Ti --bind 0.0.0.0:7946 --peer-bind 0.0.0.0:7947 \
      --join shardwell.example.internal --secret-file /etc/shardwell/secret --endpoint https://s3.example.com`,
		Args: exactArgs(),
	}
	opts := configured(cmd, config.ScopeNode)
	takeOver := cmd.Flags().String("take-over", string(mount.TakeOverWait),
		"`MODE` for taking over another process's mounts: wait, now or check")
	_ = cmd.RegisterFlagCompletionFunc("take-over",
		cobra.FixedCompletions([]string{"wait", "now", "check"}, cobra.ShellCompDirectiveNoFileComp))
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := opts.checkNode(); err != nil {
			return err
		}
		cfg, err := opts.resolve()
		if err != nil {
			return err
		}
		return runNode(cmd.Context(), s, cfg, mount.TakeOver(*takeOver))
	}
	return cmd
}

// checkNode returns an error unless the options are a valid configuration for a node.
func (o *options) checkNode() error {
	cfg, err := o.load()
	return cmp.Or(cfg.CheckNode(), err) // for a misplaced option, err has advice that suits only a mount
}

func runNode(ctx context.Context, s streams, cfg config.Resolved, mode mount.TakeOver) error {
	switch mode {
	case mount.TakeOverWait, mount.TakeOverNow, mount.TakeOverCheck:
	default:
		return usagef("--take-over: %q is not wait, now or check", mode)
	}
	if len(cfg.CacheDirs) == 0 && !cfg.NoOwner {
		return usagef("no cache directory: set --cache-dir DIR[=SIZE] on a local disk, or --no-owner")
	}
	if err := node.CheckNotDrained(cfg.Config); err != nil {
		return err
	}
	log := cfg.Logger(s.err)
	for _, name := range cfg.Ignored {
		log.Warn("ignoring unknown environment variable", "name", name)
	}
	for _, w := range cfg.Warnings {
		log.Warn(w.What, "where", w.Where, "remedy", w.Do)
	}
	keeper, err := mount.Acquire(ctx, cfg.Config, mode, node.Version, log)
	if err != nil {
		if ctx.Err() != nil {
			return nil // interrupted while waiting
		}
		return err
	}
	if mode == mount.TakeOverCheck {
		fmt.Fprintln(s.err, "this version can resume the keeper's mounts")
		return nil
	}
	if err := mount.CoverDeclared(cfg.Config, log); err != nil {
		keeper.Close()
		return err
	}
	d, err := startDaemon(ctx, s, cfg.Config, describe(cfg.Config), keeper, log)
	if err != nil {
		return err
	}
	if err := handover.Notify("READY=1"); err != nil {
		log.Warn("cannot notify systemd", "error", err)
	}
	log.Info("control: listening", "socket", cfg.ControlSocket)
	var checks sync.WaitGroup
	defer checks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	checks.Go(func() {
		for _, f := range doctor.Warnings(ctx, cfg.Config) {
			log.Warn(f.Detail, "check", f.Check, "remedy", f.Remedy)
		}
	})
	handover.RunWatchdog(d.stopped)
	return d.err
}
