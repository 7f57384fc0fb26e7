// Package kube runs a Kubernetes cluster in Linux namespaces: a control plane with DNS and an image
// registry, and two workers in different zones. Tests can kill and restart components or whole
// nodes. All components exit with the calling process. Run ../build.sh first.
package kube

import (
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"github.com/google/go-containerregistry/pkg/registry"

	"github.com/shardwell/shardwell/e2e/cage"
)

// A Cluster is a running Kubernetes cluster.
type Cluster struct {
	*Client
	Control  *Node // runs no kubelet
	Workers  []*Node
	Registry string // HOST:PORT of an image registry without TLS

	registry *http.Server
}

// Start starts a cluster on new hosts in c, using the scripts in the repository at root. It also
// routes the Pod network on the external hosts. The caller must call Stop, even after an error.
func Start(c *cage.Cage, root string, external ...*cage.Host) (k *Cluster, err error) {
	k = &Cluster{Control: &Node{Name: "control"}, Workers: []*Node{
		{Name: "node-1", Zone: "zone-a", Rack: "rack-1", podCIDR: "10.244.1.0/24"},
		{Name: "node-2", Zone: "zone-b", Rack: "rack-2", podCIDR: "10.244.2.0/24"},
	}}
	hosts := external
	for _, n := range k.Nodes() {
		n.Dir, n.scripts = filepath.Join(c.Dir, n.Name), filepath.Join(root, "e2e", "kubernetes", "kube")
		n.Host, err = c.Host(n.Name)
		if err != nil {
			return k, err
		}
		hosts = append(hosts, n.Host)
	}
	if err := errors.Join(k.routePods(hosts), k.startRegistry()); err != nil {
		return k, err
	}
	var wg sync.WaitGroup
	errs := make([]error, len(k.Nodes()))
	for i, n := range k.Nodes() {
		wg.Go(func() { errs[i] = k.startNode(n) })
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return k, err
	}
	k.Client, err = newClient(k.Control)
	return k, err
}

// Nodes returns the control plane and the workers.
func (k *Cluster) Nodes() []*Node { return append([]*Node{k.Control}, k.Workers...) }

// Stop kills all nodes and stops the registry.
func (k *Cluster) Stop() error {
	var errs []error
	for _, n := range k.Nodes() {
		errs = append(errs, n.Stop())
	}
	if k.registry != nil {
		errs = append(errs, k.registry.Close())
	}
	return errors.Join(errs...)
}

func (k *Cluster) routePods(hosts []*cage.Host) error {
	for _, n := range k.Workers {
		for _, h := range hosts {
			if h == n.Host {
				continue
			}
			out, err := exec.Command("ip", "-n", h.NS, "route", "add", n.podCIDR, "via", n.Host.IP).CombinedOutput()
			if err != nil {
				return fmt.Errorf("kube: route from %s to the Pods of %s: %w: %s", h.Name, n.Name, err, out)
			}
		}
	}
	return nil
}

func (k *Cluster) startRegistry() error {
	k.Registry = k.Control.Host.IP + ":5000"
	ln, err := k.Control.Host.Listen(k.Registry)
	if err != nil {
		return err
	}
	k.registry = &http.Server{
		Handler:           registry.New(registry.Logger(log.New(io.Discard, "", 0))),
		ReadHeaderTimeout: time.Minute,
	}
	go func() { _ = k.registry.Serve(ln) }()
	return nil
}

func (k *Cluster) startNode(n *Node) error {
	env := fmt.Appendf(nil, `NODE_IP=%s
NODE_LABELS=topology.kubernetes.io/zone=%s,example.com/rack=%s
POD_CIDR=%s
CONTROL_IP=%s
REGISTRY=%s
`, n.Host.IP, n.Zone, n.Rack, n.podCIDR, k.Control.Host.IP, k.Registry)
	if err := os.Mkdir(n.Dir, 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(n.Dir, "env"), env, 0o600); err != nil {
		return err
	}
	return n.Start()
}
