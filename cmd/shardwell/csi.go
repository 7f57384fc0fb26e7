package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/deploy/csi"
	"github.com/shardwell/shardwell/deploy/kube"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/node"
	"github.com/shardwell/shardwell/internal/observe/admin"
	"github.com/shardwell/shardwell/internal/tenant"
)

// csiOptions holds the flags of "shardwell csi" that are not configuration options.
type csiOptions struct {
	endpoint       string
	healthBind     string
	zoneLabel      string
	untaint        bool
	leaveOnRemoval bool
}

func newCSI(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "csi [--node-id NAME] [flags]",
		Short: "Run the Kubernetes CSI driver",
		Long: `Run the csi.shardwell.io driver until SIGTERM or SIGINT. The driver mounts datasets through the
local node and publishes them to Pods. Volumes remain mounted when the driver restarts.
Changes to the tenant policy in the configuration file apply to new volumes within five seconds.`,
		Example: `  shardwell csi --node-id "$NODE_NAME" --allow-node-identity default=s3://datasets/`,
		Args:    exactArgs(),
	}
	opts := configured(cmd, config.ScopeCSI)
	// By CSI convention, --endpoint is the driver's socket here, not the S3 endpoint.
	var o csiOptions
	f := cmd.Flags()
	f.StringVar(&o.endpoint, "endpoint", "",
		"Unix `SOCKET` to serve, at the same path as the kubelet sees it (default: under --kubelet-dir)")
	f.StringVar(&o.healthBind, "health-bind", "", "`IP:PORT` for /healthz and /readyz (default: off)")
	f.StringVar(&o.zoneLabel, "zone-label", "", "Node `LABEL` that allowedTopologies may use to select zones")
	f.BoolVar(&o.untaint, "startup-taint", false, "remove the "+kube.StartupTaint+" taint when ready")
	f.BoolVar(&o.leaveOnRemoval, "leave-on-removal", false, "migrate the node's data when its Node is being removed")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		return runCSI(cmd.Context(), s, opts, o)
	}
	return cmd
}

// connect returns a client for the API server, or nil if there is none and no flag needs one.
func (o csiOptions) connect(log *slog.Logger) (*kube.Client, error) {
	api, err := kube.InCluster()
	switch {
	case err == nil:
		return api, nil
	case o.untaint:
		return nil, usagef("%v: --startup-taint requires a Pod whose service account may get and patch nodes", err)
	case o.leaveOnRemoval:
		return nil, usagef("%v: --leave-on-removal requires a Pod whose service account may get and watch nodes", err)
	case o.zoneLabel != "":
		return nil, usagef("%v: --zone-label requires a Pod whose service account may get nodes", err)
	}
	log.Info("csi: volumes cannot name a Dataset, and Pods get no health events", "reason", err)
	return nil, nil
}

// zoneOf returns a function that reads one label of a Node. Its result is empty if the Node lacks the label.
func zoneOf(api *kube.Client, name, label string) func(context.Context) (map[string]string, error) {
	return func(ctx context.Context) (map[string]string, error) {
		labels, err := api.Labels(ctx, name)
		if labels[label] == "" {
			return nil, err
		}
		return map[string]string{label: labels[label]}, nil
	}
}

// serveProbes serves the driver's health checks until ctx is done.
func serveProbes(ctx context.Context, d *csi.Driver, address string) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("--health-bind: %w", err)
	}
	return admin.Serve(ctx, l, d.Probes())
}

func runCSI(ctx context.Context, s streams, opts *options, o csiOptions) error {
	cfg, err := opts.load()
	if err != nil {
		return err
	}
	log := cfg.Logger(s.err)
	id := cmp.Or(cfg.NodeID, csi.Hostname())
	daemon := csi.Socket(cfg.ControlSocket)
	api, err := o.connect(log)
	if err != nil {
		return err
	}
	endpoint := cmp.Or(o.endpoint, filepath.Join(cfg.KubeletDir, "plugins", csi.DriverName, "csi.sock"))
	driver := csi.Config{
		Endpoint: endpoint, NodeID: id, KubeletDir: cfg.KubeletDir, Daemon: daemon, Version: node.Version,
		SelfRegister: true, MaxVolumes: cfg.MaxVolumes, MaxNamespaceVolumes: cfg.MaxNamespaceVolumes,
		Policy: tenant.PolicyFrom(cfg.Config), Logger: log,
		LoadPolicy: func() (tenant.Policy, error) {
			current, err := opts.load()
			return tenant.PolicyFrom(current.Config), err
		},
	}
	if api != nil {
		driver.Datasets = api
		driver.Warn = api.Warn
	}
	if o.zoneLabel != "" {
		driver.Labels = zoneOf(api, id, o.zoneLabel)
	}
	d, err := csi.New(driver)
	if err != nil {
		return err
	}
	group, run := errgroup.WithContext(ctx)
	group.Go(func() error {
		if err := d.Run(run); err != nil {
			return err
		}
		return context.Cause(run) // stops the other goroutines
	})
	if o.healthBind != "" {
		group.Go(func() error { return serveProbes(run, d, o.healthBind) })
	}
	if o.leaveOnRemoval {
		group.Go(func() error { return kube.FollowRemoval(run, api, id, daemon.SetLeaving, log) })
	}
	if o.untaint {
		ready := func(ctx context.Context) error {
			_, err := daemon.Version(ctx)
			return err
		}
		group.Go(func() error { return kube.Untaint(run, api, id, csi.DriverName, ready, log) })
	}
	err = group.Wait()
	if stoppedBy(ctx, err) {
		return nil
	}
	return err
}
