package main

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"time"

	"github.com/go-logr/logr"
	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"
	clientconfig "sigs.k8s.io/controller-runtime/pkg/client/config"
	ctrllog "sigs.k8s.io/controller-runtime/pkg/log"
	"sigs.k8s.io/controller-runtime/pkg/manager"

	"github.com/shardwell/shardwell/deploy/controller"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/tenant"
	"github.com/shardwell/shardwell/peer/secret"
)

type options struct {
	configFile                string
	nodes, secretFile, tlsDir string
	namespace, lease          string
	healthBind, metricsBind   string
	datasets                  controller.Config
}

func newCommand() *cobra.Command {
	o := options{datasets: controller.Config{Limits: controller.Limits{}}}
	cmd := &cobra.Command{
		Use:   "shardwell-controller --nodes HOST:PORT --secret-file FILE",
		Short: "Manage Shardwell's Kubernetes resources, using $KUBECONFIG or the Pod's service account",
		Args:  cobra.NoArgs, Version: Version, SilenceUsage: true, SilenceErrors: true,
		RunE: func(cmd *cobra.Command, _ []string) error { return run(cmd.Context(), o) },
	}
	cmd.AddCommand(newCSICommand(&o))
	f := cmd.PersistentFlags()
	f.StringVar(&o.configFile, "config", "",
		"the CSI driver's configuration `FILE`, for its tenant policy and log options")
	f.StringVar(&o.nodes, "nodes", "", "`HOST:PORT` that resolves to the nodes' peer ports")
	f.StringVar(&o.secretFile, "secret-file", "", "`FILE` with the cluster secret")
	f.StringVar(&o.tlsDir, "peer-tls-dir", "", "`DIR` with tls.crt, tls.key and ca.crt, if the nodes use one")
	f.StringVar(&o.namespace, "namespace", "shardwell",
		"`NAMESPACE` of the leader election Lease and the volume records")
	f = cmd.Flags()
	f.StringVar(&o.lease, "lease", "shardwell-controller", "`NAME` of the leader election Lease")
	f.StringVar(&o.healthBind, "health-bind", ":7949", "`ADDRESS` for /healthz and /readyz, or 0 for none")
	f.StringVar(&o.metricsBind, "metrics-bind", ":7950", "`ADDRESS` for /metrics, or 0 for none")
	f.Var(o.datasets.Limits, "namespace-limit",
		"cache space for a namespace's Datasets; * sets the default, which is otherwise 0 (repeatable)")
	f.DurationVar(&o.datasets.VerifyInterval, "verify-interval", time.Minute,
		"time between checks that a Dataset is still cached")
	f.BoolVar(&o.datasets.LabelNodes, "label-nodes", false, "label the nodes that hold a full copy of a Dataset")
	_ = cmd.MarkPersistentFlagRequired("nodes") // fails only for an unknown flag
	_ = cmd.MarkPersistentFlagRequired("secret-file")
	return cmd
}

// run serves until ctx is done or the process loses its leadership.
func run(ctx context.Context, o options) error {
	if o.datasets.VerifyInterval < time.Second || o.datasets.VerifyInterval > controller.MaxVerifyInterval {
		return fmt.Errorf("--verify-interval must be between 1s and %v", controller.MaxVerifyInterval)
	}
	return withNodes(
		ctx,
		o,
		func(ctx context.Context, nodes *kubernetes.Client, policy tenant.Policy, log *slog.Logger) error {
			mgr, err := newManager(o, log)
			if err != nil {
				return err
			}
			o.datasets.Policy = policy
			if err := controller.Setup(mgr, nodes, o.datasets); err != nil {
				return err
			}
			group, ctx := errgroup.WithContext(ctx)
			group.Go(func() error { return serveHTTP(ctx, o.healthBind, o.metricsBind) })
			group.Go(func() error { return mgr.Start(ctx) })
			return group.Wait()
		},
	)
}

// withNodes loads the tenant policy and calls serve with a client for the nodes.
func withNodes(
	ctx context.Context, o options, serve func(context.Context, *kubernetes.Client, tenant.Policy, *slog.Logger) error,
) error {
	cfg, err := config.Load(config.Inputs{File: o.configFile, Environ: os.Environ()})
	if err != nil {
		return err
	}
	log := cfg.Logger(os.Stderr)
	policy := tenant.PolicyFrom(cfg.Config)
	if err := policy.Validate(); err != nil {
		return err
	}
	keys, err := secret.Open(o.secretFile, o.tlsDir)
	if err != nil {
		return fmt.Errorf("--secret-file or --peer-tls-dir: %w", err)
	}
	nodes, err := kubernetes.NewClient(o.nodes, keys.TLS())
	if err != nil {
		return fmt.Errorf("--nodes: %w", err)
	}
	defer nodes.Close()
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		keys.Run(ctx, log, func([][]byte) error { return nil })
		return nil
	})
	group.Go(func() error { return serve(ctx, nodes, policy, log) })
	return group.Wait()
}

// apiConfig locates the API server and directs the client libraries' logs to log.
func apiConfig(log *slog.Logger) (*rest.Config, error) {
	ctrllog.SetLogger(logr.FromSlogHandler(log.Handler()))
	klog.SetSlogLogger(log)
	api, err := clientconfig.GetConfig()
	if err != nil {
		return nil, fmt.Errorf("find the API server: %w: run in a Pod or set KUBECONFIG", err)
	}
	if api.Proxy == nil { // a proxy in the chart's extraEnv is meant for the origin
		api.Proxy = http.ProxyURL(nil)
	}
	return api, nil
}

func newManager(o options, log *slog.Logger) (manager.Manager, error) {
	api, err := apiConfig(log)
	if err != nil {
		return nil, err
	}
	opts := controller.ManagerOptions()
	opts.LeaderElection = true
	opts.LeaderElectionReleaseOnCancel = true
	opts.LeaderElectionNamespace = o.namespace
	opts.LeaderElectionID = o.lease
	opts.Metrics.BindAddress = noAddress // see serveHTTP
	return manager.New(api, opts)
}
