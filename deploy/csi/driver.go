// Package csi implements the CSI Identity and Node services for Shardwell volumes.
//
// The driver checks each volume against the administrator's [tenant.Policy], and asks the node daemon to mount the
// dataset. It then bind-mounts the daemon's mount into the Pod. The bind mount is read-only unless the volume is
// writable. Volumes share a daemon mount if they have the same namespace, dataset, credentials and options.
//
// Publishing is idempotent, and a failed publish leaves no state. Unpublishing completes within 30 seconds, even if the
// daemon or readers hang. The driver records its volumes on disk, without secrets, so it can restart at any time. If
// mounts are lost when the daemon exits, the driver recreates them.
package csi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/deploy/kube"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/tenant"
)

// DriverName is the name of the CSIDriver object.
const DriverName = "csi.shardwell.io"

// VolumeIDPrefix is the prefix of the ID of every dynamically provisioned volume.
const VolumeIDPrefix = "shardwell-volume-"

// Driver defaults and limits.
const (
	DefaultKubeletDir          = "/var/lib/kubelet"
	DefaultMaxVolumes          = 1000 // the daemon supports 1,024 mounts
	DefaultMaxNamespaceVolumes = 250  // keeps one tenant from taking every volume
	maxRequestBytes            = 4 << 20
	stopTimeout                = 5 * time.Second // for calls in progress at shutdown
)

// Config configures a Driver. Endpoint, NodeID and Daemon are required.
type Config struct {
	Endpoint   string // CSI socket, as unix:///PATH
	NodeID     string // Kubernetes node name
	KubeletDir string // defaults to DefaultKubeletDir
	Daemon     Daemon
	Datasets   Datasets // nil if volumes cannot name a Dataset
	Version    string   // reported by GetPluginInfo

	SelfRegister bool // register with the kubelet, which must see Endpoint at the same path

	MaxVolumes          int // per node; 0 means DefaultMaxVolumes
	MaxNamespaceVolumes int // per node and namespace; 0 means DefaultMaxNamespaceVolumes
	Policy              tenant.Policy

	// LoadPolicy, if not nil, is called periodically, and its result replaces Policy. While LoadPolicy fails, the
	// driver refuses new volumes.
	LoadPolicy func() (tenant.Policy, error)
	// Labels, if not nil, returns the Node labels that a StorageClass may use in allowedTopologies.
	Labels func(context.Context) (map[string]string, error)
	// Warn creates an event for a Pod whose volume is not healthy. It may be nil.
	Warn func(context.Context, kube.PodWarning) error

	Logger *slog.Logger // nil discards logs
}

// A Driver serves the volumes of one node.
type Driver struct {
	cfg     Config
	log     *slog.Logger
	socket  string
	host    *kernel
	volumes *volumes // set by Run before it serves

	policyMu      sync.Mutex  // guards cfg.Policy while the driver runs
	policyInvalid atomic.Bool // the latest reload failed
	registered    atomic.Bool // the kubelet has accepted the registration
}

// New returns a Driver. It reports invalid settings as a *[config.Error].
func New(cfg Config) (*Driver, error) {
	if cfg.KubeletDir == "" {
		cfg.KubeletDir = DefaultKubeletDir
	}
	if cfg.MaxVolumes == 0 {
		cfg.MaxVolumes = DefaultMaxVolumes
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	socket, err := socketPath(cfg.Endpoint)
	switch {
	case err != nil:
		return nil, err
	case cfg.NodeID == "" || len(cfg.NodeID) > maxNodeIDBytes:
		return nil, &config.Error{
			What:  fmt.Sprintf("invalid node name %q", cfg.NodeID),
			Where: "--node-id",
			Do:    fmt.Sprintf("use the Kubernetes node name, of at most %d bytes", maxNodeIDBytes),
		}
	case cfg.Daemon == nil:
		return nil, errors.New("csi: Config.Daemon is nil")
	}
	if err := cfg.Policy.Validate(); err != nil {
		return nil, err
	}
	host, err := newKernel(cfg.KubeletDir)
	if err != nil {
		return nil, err
	}
	return &Driver{cfg: cfg, log: cfg.Logger, socket: socket, host: host}, nil
}

// Run restores the volumes that are recorded on disk and serves until ctx ends. It then returns nil and leaves the
// published volumes mounted. Run fails if it cannot lock its directory, load the records, listen or keep serving.
func (d *Driver) Run(ctx context.Context) error {
	dir := filepath.Join(d.host.root, "plugins", DriverName)
	unlock, err := lockDir(ctx, dir)
	if err != nil {
		return err
	}
	defer unlock()
	d.cfg.Policy.CADir = filepath.Join(dir, "ca")
	d.volumes, err = openVolumes(volumesConfig{
		daemon:              d.cfg.Daemon,
		host:                d.host,
		log:                 d.log,
		root:                d.host.root,
		dir:                 dir,
		maxVolumes:          d.cfg.MaxVolumes,
		maxNamespaceVolumes: cmp.Or(d.cfg.MaxNamespaceVolumes, DefaultMaxNamespaceVolumes),
	})
	if err != nil {
		return err
	}
	l, err := listen(d.socket)
	if err != nil {
		return err
	}
	group, run := errgroup.WithContext(ctx)
	group.Go(func() error { return d.serve(run, l) })
	group.Go(func() error {
		d.volumes.Run(run)
		return nil
	})
	if d.cfg.SelfRegister {
		group.Go(func() error { return d.register(run, reregisterDelay) })
	}
	if d.cfg.LoadPolicy != nil {
		group.Go(func() error { return d.followPolicy(run) })
	}
	if d.cfg.Warn != nil {
		group.Go(func() error { return d.reporter().run(run) })
	}
	d.log.Info("csi: serving", "socket", d.socket, "node", d.cfg.NodeID, "version", d.cfg.Version)
	err = group.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// serve serves the CSI services on l until ctx ends.
func (d *Driver) serve(ctx context.Context, l net.Listener) error {
	g := newServer(d.log, d.cfg.Version, func(ctx context.Context) bool {
		_, err := d.cfg.Daemon.Version(ctx)
		if err != nil {
			d.log.Warn("csi: not ready: the daemon is unreachable", "error", err)
		}
		return err == nil
	})
	csi.RegisterNodeServer(g, &nodeService{driver: d})
	return control.Serve(ctx, g, l, stopTimeout)
}
