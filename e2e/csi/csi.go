// Package csi runs the CSI driver for a test cluster node and sends it kubelet requests.
package csi

import (
	"context"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
)

// A Driver is a `shardwell csi` process.
type Driver struct {
	Dir    string // kubelet directory
	Socket string
	Proc   *cage.Process // the most recently started process
	Conn   *grpc.ClientConn
	Node   csi.NodeClient

	tools cluster.Tools
	node  *cluster.Node
	flags []string
}

// Start starts a driver for n. Unless flags has its own --allow-node-identity, every volume may use
// the node's identity. Close the driver before the cluster.
func Start(c *cluster.Cluster, n *cluster.Node, flags ...string) (*Driver, error) {
	d := &Driver{Dir: filepath.Join(c.Cage.Dir, n.Name, "kubelet"), tools: c.Tools, node: n, flags: flags}
	d.Socket = filepath.Join(d.Dir, "csi.sock")
	for _, dir := range []string{"pods", "plugins_registry"} {
		if err := os.MkdirAll(filepath.Join(d.Dir, dir), 0o750); err != nil {
			return nil, err
		}
	}
	conn, err := grpc.NewClient("passthrough:///csi", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true)),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", d.Socket)
		}))
	if err != nil {
		return nil, err
	}
	d.Conn, d.Node = conn, csi.NewNodeClient(conn)
	return d, d.Launch()
}

// startWait is the timeout for starting or stopping a driver.
const startWait = 30 * time.Second

// Launch starts or restarts the process and waits until it responds.
func (d *Driver) Launch() error {
	args := append([]string{
		d.tools.Shardwell, "csi", "--endpoint", "unix://" + d.Socket, "--node-id", d.node.Name,
		"--kubelet-dir", d.Dir, "--control-socket", d.node.Socket, "--log-level", "debug",
	}, d.flags...)
	if !slices.Contains(args, "--allow-node-identity") {
		args = append(args, "--allow-node-identity", "*=*")
	}
	p, err := d.node.Host.Start(cage.Command{Name: "csi", Args: args})
	if err != nil {
		return err
	}
	d.Proc = p
	ctx, cancel := context.WithTimeout(context.Background(), startWait)
	defer cancel()
	if _, err := csi.NewIdentityClient(d.Conn).Probe(ctx, &csi.ProbeRequest{}); err != nil {
		return fmt.Errorf("csi: the driver of %s is not responding: %w\n%s", d.node.Name, err, p.Output())
	}
	return nil
}

// Close stops the driver. It unmounts any remaining mounts and reports them as an error.
func (d *Driver) Close() error {
	_ = d.Conn.Close()
	_, err := d.Proc.Stop(startWait)
	if left := d.Mounts(); len(left) > 0 {
		err = fmt.Errorf("csi: left mounted: %s", strings.Join(left, ", "))
		for _, l := range slices.Backward(left) {
			_ = syscall.Unmount(l, syscall.MNT_DETACH)
		}
	}
	return err
}

// Mounts returns the mount points under the kubelet directory.
func (d *Driver) Mounts() (all []string) {
	table, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return nil
	}
	for line := range strings.Lines(string(table)) {
		if f := strings.Fields(line); len(f) > 4 && strings.HasPrefix(f[4], d.Dir+"/") {
			all = append(all, f[4])
		}
	}
	return all
}

// Target returns the target path for a Pod's volume and creates its parent.
func (d *Driver) Target(pod string) (string, error) {
	dir := filepath.Join(d.Dir, "pods", pod, "volumes", "kubernetes.io~csi", "data")
	return filepath.Join(dir, "mount"), os.MkdirAll(dir, 0o750)
}

// Request returns the kubelet's publish request for an inline volume.
func (d *Driver) Request(pod string, attributes map[string]string) (*csi.NodePublishVolumeRequest, error) {
	target, err := d.Target(pod)
	if err != nil {
		return nil, err
	}
	all := map[string]string{
		"csi.storage.k8s.io/ephemeral": "true", "csi.storage.k8s.io/pod.name": pod, "csi.storage.k8s.io/pod.namespace": "team",
		"csi.storage.k8s.io/pod.uid": pod, "csi.storage.k8s.io/serviceAccount.name": "default",
	}
	maps.Copy(all, attributes)
	return &csi.NodePublishVolumeRequest{
		VolumeId: "csi-" + pod, TargetPath: target, Readonly: true, VolumeContext: all,
		VolumeCapability: &csi.VolumeCapability{
			AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{}},
			AccessMode: &csi.VolumeCapability_AccessMode{Mode: csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER},
		},
	}, nil
}

// Publish publishes an inline volume and returns its path.
func (d *Driver) Publish(ctx context.Context, pod string, attributes map[string]string) (string, error) {
	req, err := d.Request(pod, attributes)
	if err != nil {
		return "", err
	}
	_, err = d.Node.NodePublishVolume(ctx, req)
	return req.GetTargetPath(), err
}

// Unpublish unpublishes a Pod's volume.
func (d *Driver) Unpublish(ctx context.Context, pod string) error {
	target, err := d.Target(pod)
	if err != nil {
		return err
	}
	_, err = d.Node.NodeUnpublishVolume(ctx, &csi.NodeUnpublishVolumeRequest{VolumeId: "csi-" + pod, TargetPath: target})
	return err
}
