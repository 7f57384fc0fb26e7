package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/observe/admin"
	"github.com/shardwell/shardwell/internal/observe/console"
	"github.com/shardwell/shardwell/internal/observe/contents"
	"github.com/shardwell/shardwell/internal/observe/doctor"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore"
)

// An endpoint is an HTTP listener for operators.
type endpoint struct {
	name     string
	listener net.Listener
	handler  http.Handler
}

func (e endpoint) run(ctx context.Context) error { return admin.Serve(ctx, e.listener, e.handler) }

// openAdmin opens the configured HTTP endpoints.
func (n *Node) openAdmin() (err error) {
	n.cacheInMemory = !slices.ContainsFunc(n.disks.Dirs(), isOnDrive)
	n.ledger = accounting.NewLedger(n.accountedMounts)
	n.ledger.Drives = n.accountedDrives
	n.admin = &admin.Sources{
		Name: n.name, ID: n.id, Version: Version, Geometry: n.geometry,
		Cache: n.cache, Disks: n.disks, Origins: n.origins, Mounts: n.mounts, Events: &n.events,
		Cluster: n.cluster.View, Peers: n.cluster.peers.Stats(), Transfer: &n.cluster.bytes,
		Slow: &n.cluster.peers.Health().Slow, Reachable: n.cluster.peers.Health().Available,
		Keys: n.cluster.keys, Staging: &n.staging.Stats, Writeback: n.writeback, Backlogs: n.backlogsAndWaits,
		Warm: n.warm.Stats(), Datasets: n.policy.Registry, Usage: n.usage, Endpoint: n.rpc, Ledger: n.ledger,
		Restorer:      n.restorer,
		Lost:          n.lost,
		StagesInCache: n.cfg.StagingDir == "",
	}
	report.RegisterReporterServer(n.rpc, n.admin)
	n.contents = contents.New(contents.Config{
		Endpoint: n.rpc, Scanner: n.usage, Disks: n.disks, Mounts: n.mounts.All, Rules: n.policy.Registry,
		Zone:    n.cfg.Zone,
		Members: func() []*report.Member { return n.admin.Status().Members },
		Locate:  func(u config.URI) (objstore.Bucket, string, error) { return auth.Locate(n.cfg, u) },
	})
	doctor.ServeProbes(n.rpc, n.forDoctor)
	n.console = console.NewCollector(console.Config{
		Endpoint: n.rpc, Status: n.admin.Status, WarmUps: n.warm.Running,
		Pins: func() []dataset.Pin { return slices.Concat(n.policy.Registry.Pins(), n.policy.Registry.UserPins()) },
		Contents: func(ctx context.Context) (*report.Contents, error) {
			// The console's requests for reports have already started the scans that are due.
			req := contents.Request{AcceptOld: true}
			return n.contents.Collect(ctx, req, func(*report.ScanProgress) error { return nil })
		},
	})
	password := ""
	if n.cfg.ConsolePasswordFile != "" {
		password, err = console.ReadPassword(n.cfg.ConsolePasswordFile)
		if err != nil {
			return &config.Error{What: err.Error(), Where: "--console-password-file"}
		}
	}
	metrics := admin.Handler(n.admin.WithoutNames(), n.admin, password, n.admin.Health)
	return errors.Join(
		n.openEndpoint("console", n.cfg.ConsoleBind, console.Handler(n.console, password)),
		n.openEndpoint("metrics", n.cfg.MetricsBind, metrics),
		n.openEndpoint("pprof", n.cfg.PprofBind, admin.PprofHandler()),
	)
}

func (n *Node) openEndpoint(name, addr string, h http.Handler) error {
	if addr == "" || addr == "off" {
		return nil
	}
	l, err := listen(name, addr, "choose another --"+name+"-bind, or off")
	if err != nil {
		return err
	}
	n.endpoints = append(n.endpoints, endpoint{name, l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		err := n.httpRequests.do(r.Context(), func(ctx context.Context) error {
			h.ServeHTTP(w, r.WithContext(ctx))
			return nil
		})
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})})
	return nil
}

// Contents implements [control.Node].
func (n *Node) Contents(
	ctx context.Context, req contents.Request, progress func(*report.ScanProgress) error,
) (*report.Contents, error) {
	return n.ContentsFor(ctx, nil, req, progress)
}

// Doctor implements [control.Node].
func (n *Node) Doctor(ctx context.Context, req doctor.Request) (d *report.Diagnosis, err error) {
	if filepath.IsAbs(req.URI) {
		return n.DoctorFor(ctx, nil, req)
	}
	err = n.doJoined(ctx, func(ctx context.Context) (err error) {
		d, err = doctor.Diagnose(ctx, n.forDoctor(), req)
		return err
	})
	return d, err
}

func (n *Node) forDoctor() doctor.Node {
	return doctor.Node{
		Config:   n.cfg,
		Status:   n.admin.Status(),
		Events:   n.events.List(nil),
		Endpoint: n.rpc,
		Gossip:   n.cluster.Group,
		Blocks:   n.cluster.blocks,
		Auth:     n.auth,
		Origins:  n.origins,
		Mounts:   n.mounts.All(),
		Pins:     n.policy.Registry.Pins(),
		PinGap:   n.restorer.Gap(),
		Declared: n.mounts.DeclaredStates(),
	}
}

// listen opens a TCP port. Its error starts with name and ends with remedy.
func listen(name, addr, remedy string) (net.Listener, error) {
	l, err := net.Listen("tcp", addr)
	if err == nil {
		return l, nil
	}
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		err = errno // drop the repeated operation and address
	}
	return nil, fmt.Errorf("%s: cannot listen on %s: %w: %s", name, addr, err, remedy)
}
