package main

import (
	"context"
	"log/slog"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/deploy/csi"
	"github.com/shardwell/shardwell/deploy/csi/controller"
	"github.com/shardwell/shardwell/deploy/csi/controller/kubeapi"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/tenant"
)

// newCSICommand returns a command that runs without leader election, which the sidecars perform.
func newCSICommand(o *options) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "csi --nodes HOST:PORT --secret-file FILE",
		Short: "Serve the CSI controller services to the provisioner, resizer and snapshotter",
		Args:  cobra.NoArgs,
	}
	endpoint := cmd.Flags().String("endpoint", "unix:///csi/csi.sock", "Unix `SOCKET` on which to serve")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return withNodes(
			cmd.Context(),
			*o,
			func(ctx context.Context, nodes *kubernetes.Client, policy tenant.Policy, log *slog.Logger) error {
				cfg, err := apiConfig(log)
				if err != nil {
					return err
				}
				api, err := kubeapi.New(cfg, o.namespace)
				if err != nil {
					return err
				}
				service := &controller.Service{Policy: policy, Nodes: nodes, Store: api, Tenants: api, Logger: log}
				group, ctx := errgroup.WithContext(ctx)
				group.Go(func() error {
					service.Run(ctx)
					return nil
				})
				group.Go(func() error { return csi.ServeController(ctx, *endpoint, Version, service, log) })
				return group.Wait()
			},
		)
	}
	return cmd
}
