package csi

import (
	"cmp"
	"context"
	"log/slog"
	"path"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/shardwell/shardwell/internal/api/control"
)

// Topology returns the topology segment shared by all nodes that run the driver. Any of these nodes can mount any
// volume, unless the volume's StorageClass has allowedTopologies.
func Topology() *csi.Topology {
	return &csi.Topology{Segments: map[string]string{"topology." + DriverName + "/cache": "true"}}
}

// A Controller implements the CSI Controller and GroupController services, which the Kubernetes CSI sidecars call.
type Controller interface {
	csi.ControllerServer
	csi.GroupControllerServer
}

// ServeController serves c and the CSI Identity service on endpoint until ctx is done. endpoint has the form
// unix:///PATH. Errors from c are converted with [ToStatus].
func ServeController(ctx context.Context, endpoint, version string, c Controller, log *slog.Logger) error {
	socket, err := socketPath(endpoint)
	if err != nil {
		return err
	}
	l, err := listen(socket)
	if err != nil {
		return err
	}
	g := newServer(log, version, func(context.Context) bool { return true }, rejectSecrets)
	csi.RegisterControllerServer(g, c)
	csi.RegisterGroupControllerServer(g, c)
	return control.Serve(ctx, g, l, stopTimeout)
}

// rejectSecrets refuses a controller call that carries a Secret, because the controller would otherwise ignore it.
func rejectSecrets(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if r, ok := req.(interface{ GetSecrets() map[string]string }); ok && len(r.GetSecrets()) > 0 {
		return nil, invalidf("all operations use the volume's node-publish Secret: remove other Secrets from the class")
	}
	return handler(ctx, req)
}

// newServer returns a server with the Identity service.
func newServer(
	log *slog.Logger, version string, ready func(context.Context) bool, extra ...grpc.UnaryServerInterceptor,
) *grpc.Server {
	g := grpc.NewServer(grpc.UnaryInterceptor(logCalls(log)), grpc.ChainUnaryInterceptor(extra...),
		grpc.MaxRecvMsgSize(maxRequestBytes), grpc.WaitForHandlers(true))
	csi.RegisterIdentityServer(g, &identityService{version: version, ready: ready})
	return g
}

// logCalls logs each call. It never logs the request itself, which contains secrets.
func logCalls(log *slog.Logger) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		began := time.Now()
		reply, err := handler(ctx, req)
		args := []any{"call", path.Base(info.FullMethod), "took", time.Since(began).Round(time.Millisecond)}
		if v, ok := req.(interface{ GetName() string }); ok {
			args = append(args, "name", v.GetName())
		}
		if v, ok := req.(interface{ GetVolumeId() string }); ok {
			args = append(args, "volume", v.GetVolumeId())
		}
		if v, ok := req.(interface{ GetTargetPath() string }); ok {
			args = append(args, "target", v.GetTargetPath())
		}
		err = ToStatus(err)
		if err != nil {
			log.Error(
				"csi: call failed",
				append(args, "code", status.Code(err).String(), "error", status.Convert(err).Message())...)
		} else {
			log.Debug("csi: call", args...)
		}
		return reply, withoutRequest(err)
	}
}

// identityService implements the CSI Identity service.
type identityService struct {
	csi.UnimplementedIdentityServer
	version string
	ready   func(context.Context) bool
}

func (s *identityService) GetPluginInfo(
	context.Context, *csi.GetPluginInfoRequest,
) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: DriverName, VendorVersion: cmp.Or(s.version, "unknown")}, nil
}

// GetPluginCapabilities describes the whole plugin, as the specification requires of every instance.
func (s *identityService) GetPluginCapabilities(
	context.Context, *csi.GetPluginCapabilitiesRequest,
) (*csi.GetPluginCapabilitiesResponse, error) {
	all := []*csi.PluginCapability{{Type: &csi.PluginCapability_VolumeExpansion_{
		VolumeExpansion: &csi.PluginCapability_VolumeExpansion{Type: csi.PluginCapability_VolumeExpansion_ONLINE},
	}}}
	for _, t := range []csi.PluginCapability_Service_Type{
		csi.PluginCapability_Service_CONTROLLER_SERVICE,
		csi.PluginCapability_Service_GROUP_CONTROLLER_SERVICE,
		csi.PluginCapability_Service_VOLUME_ACCESSIBILITY_CONSTRAINTS,
	} {
		all = append(
			all,
			&csi.PluginCapability{
				Type: &csi.PluginCapability_Service_{Service: &csi.PluginCapability_Service{Type: t}},
			},
		)
	}
	return &csi.GetPluginCapabilitiesResponse{Capabilities: all}, nil
}

func (s *identityService) Probe(ctx context.Context, _ *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{Ready: wrapperspb.Bool(s.ready(ctx))}, nil
}
