package csi

import (
	"context"
	"os"
	"path/filepath"
	"strings"

	"google.golang.org/grpc"
	registerapi "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

// registrationSocket returns the driver's socket in the kubelet's plugin registry.
func (d *Driver) registrationSocket() string {
	return filepath.Join(d.cfg.KubeletDir, "plugins_registry", DriverName+"-reg.sock")
}

// register serves the registration socket until ctx ends. The kubelet connects when the socket
// appears and after each of its restarts.
func (d *Driver) register(ctx context.Context) error {
	l, err := listen(d.registrationSocket())
	if err != nil {
		return err
	}
	g := grpc.NewServer(grpc.WaitForHandlers(true))
	registerapi.RegisterRegistrationServer(g, &registrar{driver: d})
	return serveGRPC(ctx, g, l)
}

type registrar struct {
	registerapi.UnimplementedRegistrationServer
	driver *Driver
}

// GetInfo returns the CSI socket. Version 1.0.0 covers every CSI 1.x release.
func (r *registrar) GetInfo(context.Context, *registerapi.InfoRequest) (*registerapi.PluginInfo, error) {
	return &registerapi.PluginInfo{
		Type:              registerapi.CSIPlugin,
		Name:              DriverName,
		Endpoint:          r.driver.cfg.RegistrationPath,
		SupportedVersions: []string{"1.0.0"},
	}, nil
}

// NotifyRegistrationStatus records the result. The kubelet retries after a failure.
func (r *registrar) NotifyRegistrationStatus(
	_ context.Context, s *registerapi.RegistrationStatus,
) (*registerapi.RegistrationStatusResponse, error) {
	r.driver.registered.Store(s.GetPluginRegistered())
	if s.GetPluginRegistered() {
		r.driver.log.Info("csi: registered with the kubelet")
	} else {
		r.driver.log.Error("csi: kubelet registration failed", "error", s.GetError())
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
