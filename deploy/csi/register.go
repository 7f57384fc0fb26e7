package csi

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"google.golang.org/grpc"
	registerapi "k8s.io/kubelet/pkg/apis/pluginregistration/v1"
)

// registration configures the kubelet plugin registration service.
type registration struct {
	dir  string // the kubelet's plugin registry
	path string // CSI socket path as the kubelet sees it
	log  *slog.Logger
}

// register serves the registration socket until ctx ends. The kubelet connects when the socket
// appears and after each of its restarts.
func register(ctx context.Context, r registration) error {
	l, err := listen(filepath.Join(r.dir, DriverName+"-reg.sock"))
	if err != nil {
		return err
	}
	g := grpc.NewServer(grpc.WaitForHandlers(true))
	registerapi.RegisterRegistrationServer(g, &registrar{registration: r})
	return serveGRPC(ctx, g, l)
}

type registrar struct {
	registerapi.UnimplementedRegistrationServer
	registration
}

// GetInfo returns the CSI socket. Version 1.0.0 covers every CSI 1.x release.
func (r *registrar) GetInfo(context.Context, *registerapi.InfoRequest) (*registerapi.PluginInfo, error) {
	return &registerapi.PluginInfo{
		Type:              registerapi.CSIPlugin,
		Name:              DriverName,
		Endpoint:          r.path,
		SupportedVersions: []string{"1.0.0"},
	}, nil
}

// NotifyRegistrationStatus logs the result. The kubelet retries after a failure.
func (r *registrar) NotifyRegistrationStatus(
	_ context.Context, s *registerapi.RegistrationStatus,
) (*registerapi.RegistrationStatusResponse, error) {
	if s.GetPluginRegistered() {
		r.log.Info("csi: registered with the kubelet")
	} else {
		r.log.Error("csi: kubelet registration failed", "error", s.GetError())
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
