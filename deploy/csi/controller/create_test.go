package controller

import (
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestClaimThatNoPodCouldWriteIsRefused(t *testing.T) {
	const (
		read  = csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
		write = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	)
	for modes, want := range map[[2]csi.VolumeCapability_AccessMode_Mode]codes.Code{
		{read, write}: codes.InvalidArgument, {write, read}: codes.OK, {read, read}: codes.OK,
	} {
		req := &csi.CreateVolumeRequest{Name: "pvc", Parameters: map[string]string{kubeClaimNamespace: "team"}}
		for _, mode := range modes {
			req.VolumeCapabilities = append(req.VolumeCapabilities, &csi.VolumeCapability{
				AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode},
				AccessType: &csi.VolumeCapability_Mount{Mount: new(csi.VolumeCapability_MountVolume)},
			})
		}
		if err := checkCreate(req); status.Code(err) != want {
			t.Errorf("%v: got %v, want %v", modes, err, want)
		}
	}
}
