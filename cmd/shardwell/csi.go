package main

import (
	"context"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/deploy/csi"
	"github.com/shardwell/shardwell/deploy/kube"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/node"
)

func newCSI(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "csi [--endpoint unix:///csi/csi.sock] [--node-id NAME] [flags]",
		Short: "Run the Kubernetes CSI driver",
		Long: `Run the csi.shardwell.io driver until SIGTERM or SIGINT. The driver mounts datasets through the
local node and publishes them to Pods. Volumes remain mounted when the driver restarts.`,
		Example: `  shardwell csi --endpoint unix:///csi/csi.sock --node-id "$NODE_NAME" --self-register \
      --registration-path /var/lib/kubelet/plugins/csi.shardwell.io/csi.sock`,
		Args: exactArgs(),
	}
	opts := configured(cmd, config.ScopeCSI)
	// By CSI convention, --endpoint is the driver's socket here, not the S3 endpoint.
	endpoint := cmd.Flags().String("endpoint", "unix:///csi/csi.sock", "Unix `SOCKET` on which to serve the kubelet")
	untaint := cmd.Flags().Bool("startup-taint", false, "remove the "+kube.StartupTaint+" taint when ready")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		cfg, err := opts.load()
		if err != nil {
			return err
		}
		return runCSI(cmd.Context(), s, cfg, *endpoint, *untaint)
	}
	return cmd
}

func runCSI(ctx context.Context, s streams, cfg config.Resolved, endpoint string, untaint bool) error {
	log := cfg.Logger(s.err)
	id := cfg.NodeID
	if id == "" {
		id = csi.Hostname()
	}
	daemon := csi.Socket(cfg.ControlSocket)
	var datasets csi.Datasets
	api, err := kube.InCluster()
	switch {
	case err == nil:
		datasets = api
	case untaint:
		return usagef("%v: --startup-taint requires a Pod whose service account may get and patch nodes", err)
	default:
		log.Info("csi: volumes cannot name a Dataset", "reason", err)
	}
	d, err := csi.New(csi.Config{
		Endpoint: endpoint, NodeID: id, KubeletDir: cfg.KubeletDir, Daemon: daemon, Version: node.Version,
		SelfRegister: cfg.SelfRegister, RegistrationPath: cfg.RegistrationPath,
		MaxVolumes: cfg.MaxVolumes, MaxNamespaceVolumes: cfg.MaxNamespaceVolumes,
		Policy:   csi.PolicyFrom(cfg.Config),
		Datasets: datasets, Logger: log,
	})
	if err != nil {
		return err
	}
	if !untaint {
		return d.Run(ctx)
	}
	group, run := errgroup.WithContext(ctx)
	group.Go(func() error {
		if err := d.Run(run); err != nil {
			return err
		}
		return context.Cause(run) // stops the other goroutine
	})
	group.Go(func() error {
		ready := func(ctx context.Context) error {
			_, err := daemon.Version(ctx)
			return err
		}
		return kube.Untaint(run, api, id, csi.DriverName, ready, log)
	})
	err = group.Wait()
	if stoppedBy(ctx, err) {
		return nil
	}
	return err
}
