package csi

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/grpc"
	registerapi "k8s.io/kubelet/pkg/apis/pluginregistration/v1"

	"github.com/shardwell/shardwell/internal/api/control"
)

// reregisterDelay is the time between registration attempts. Each makes several requests to the API server.
const reregisterDelay = 30 * time.Second

// registrationSocket returns the driver's socket in the kubelet's plugin registry.
func (d *Driver) registrationSocket() string {
	return filepath.Join(d.cfg.KubeletDir, "plugins_registry", DriverName+"-reg.sock")
}

// register serves the registration socket until ctx ends. The kubelet connects when the socket
// appears and after each of its restarts. Kubelet 1.34 does not repeat a registration that failed, for example
// because the API server was unreachable, so the socket is then created again after retryDelay.
func (d *Driver) register(ctx context.Context, retryDelay time.Duration) error {
	for ctx.Err() == nil {
		if err := d.serveRegistration(ctx, retryDelay); err != nil {
			return err
		}
	}
	return nil
}

// serveRegistration serves one socket until ctx ends, or until retryDelay after a failed registration.
func (d *Driver) serveRegistration(ctx context.Context, retryDelay time.Duration) error {
	l, err := listen(d.registrationSocket())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	retry := func() {
		time.AfterFunc(retryDelay, func() {
			if !d.registered.Load() {
				cancel()
			}
		})
	}
	g := grpc.NewServer(grpc.WaitForHandlers(true))
	registerapi.RegisterRegistrationServer(g, &registrar{driver: d, retry: retry})
	return control.Serve(ctx, g, l, stopTimeout)
}

type registrar struct {
	registerapi.UnimplementedRegistrationServer
	driver *Driver
	retry  func() // schedules another registration
}

// GetInfo returns the CSI socket. Version 1.0.0 covers every CSI 1.x release.
func (r *registrar) GetInfo(context.Context, *registerapi.InfoRequest) (*registerapi.PluginInfo, error) {
	return &registerapi.PluginInfo{
		Type:              registerapi.CSIPlugin,
		Name:              DriverName,
		Endpoint:          r.driver.socket,
		SupportedVersions: []string{"1.0.0"},
	}, nil
}

// NotifyRegistrationStatus records whether the kubelet accepted the registration, and schedules a retry if it did not.
func (r *registrar) NotifyRegistrationStatus(
	_ context.Context, s *registerapi.RegistrationStatus,
) (*registerapi.RegistrationStatusResponse, error) {
	r.driver.registered.Store(s.GetPluginRegistered())
	if s.GetPluginRegistered() {
		r.driver.log.Info("csi: registered with the kubelet")
	} else {
		r.driver.log.Error("csi: kubelet registration failed; retrying", "error", s.GetError())
		r.retry()
	}
	return &registerapi.RegistrationStatusResponse{}, nil
}

// Hostname returns the kubelet's default node name, or "" if it is unknown.
func Hostname() string {
	name, err := os.Hostname()
	if err != nil {
		return ""
	}
	return strings.ToLower(name)
}
