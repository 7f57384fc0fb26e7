// Package kube runs a single-node Kubernetes cluster in private namespaces. Tests can kill and
// restart individual components or the whole node. All components exit with the calling process.
// Run ../build.sh first.
package kube

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/kubernetes/chart"
)

// NodeName is the Kubernetes node name.
const NodeName = "node-1"

// Topology labels of the node.
const (
	Zone = "zone-a" // label topology.kubernetes.io/zone
	Rack = "rack-1" // label example.com/rack
)

const podNet = "10.244.0.0/24"

// startTime is the startup timeout. An idle machine needs 10 s.
const startTime = 5 * time.Minute

// A Node is a single-node cluster.
type Node struct {
	Host *cage.Host
	Dir  string // state and logs

	scripts string
	proc    *cage.Process
}

// Process names of the components.
const (
	Kubelet    = "kubelet"
	Containerd = "containerd"
	APIServer  = "kube-apiserver"
	Etcd       = "etcd"
)

// New starts a node on a new host and imports the image archives.
func New(c *cage.Cage, images ...string) (*Node, error) {
	root, err := chart.Root()
	if err != nil {
		return nil, err
	}
	n := &Node{Dir: filepath.Join(c.Dir, "kube"), scripts: filepath.Join(root, "e2e", "kubernetes", "kube")}
	if n.Host, err = c.Host("kube"); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(filepath.Join(n.Dir, "img"), 0o755); err != nil {
		return nil, err
	}
	for _, image := range images {
		if err := os.Symlink(image, filepath.Join(n.Dir, "img", filepath.Base(image))); err != nil {
			return nil, err
		}
	}
	return n, n.Start()
}

// Reach adds a route from h to the Pod network.
func (n *Node) Reach(h *cage.Host) error {
	out, err := exec.Command("ip", "-n", h.NS, "route", "replace", podNet, "via", n.Host.IP).CombinedOutput()
	if err != nil {
		return fmt.Errorf("kube: route to Pods: %w: %s", err, out)
	}
	return nil
}

// Start starts the node with its previous state and waits until it is ready.
func (n *Node) Start() error {
	var err error
	n.proc, err = n.Host.Start(cage.Command{Name: "node", Args: []string{"bash", filepath.Join(n.scripts, "start.sh")}, Env: n.env()})
	if err != nil {
		return err
	}
	deadline := time.Now().Add(startTime)
	for !n.is("holder.pid") || !n.is("ready") {
		if !n.proc.Running() || time.Now().After(deadline) {
			return fmt.Errorf("kube: the node did not come up:\n%s\n%s", n.proc.Output(), n.Logs(10))
		}
		if !n.is("holder.pid") {
			n.findHolder()
		}
		time.Sleep(50 * time.Millisecond)
	}
	return nil
}

func (n *Node) is(name string) bool {
	_, err := os.Stat(filepath.Join(n.Dir, "run", name))
	return err == nil
}

// findHolder records the host PID of the node's init process.
func (n *Node) findHolder() {
	pid := strconv.Itoa(n.proc.Pid())
	children, _ := os.ReadFile(filepath.Join("/proc", pid, "task", pid, "children"))
	fields := bytes.Fields(children)
	if comm, _ := os.ReadFile(filepath.Join("/proc", pid, "comm")); len(fields) == 1 && strings.TrimSpace(string(comm)) == "unshare" {
		_ = os.WriteFile(filepath.Join(n.Dir, "run", "holder.pid"), fields[0], 0o600)
	}
}

// Stop kills all of the node's processes and waits for them to exit.
func (n *Node) Stop() error {
	if n.proc == nil {
		return nil
	}
	err := n.proc.Kill()
	text, _ := os.ReadFile(filepath.Join(n.Dir, "run", "cgroups"))
	deadline := time.Now().Add(30 * time.Second)
	for own := range strings.Lines(string(text)) {
		for !removeTree(strings.TrimSpace(own)) && time.Now().Before(deadline) {
			time.Sleep(50 * time.Millisecond) // processes are still exiting
		}
	}
	n.proc = nil
	return errors.Join(err, os.RemoveAll(filepath.Join(n.Dir, "run", "ready")))
}

// removeTree removes a cgroup recursively and reports whether it succeeded.
func removeTree(dir string) bool {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return os.IsNotExist(err)
	}
	for _, e := range entries {
		if e.IsDir() {
			removeTree(filepath.Join(dir, e.Name()))
		}
	}
	return os.Remove(dir) == nil
}

func (n *Node) env() []string { return []string{"KUBE_DIR=" + n.Dir, "NODE_IP=" + n.Host.IP} }

// Command returns a command that runs inside the node, with kubectl, helm and ctr in its PATH.
func (n *Node) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", append([]string{filepath.Join(n.scripts, "in.sh")}, args...)...)
	cmd.Env = append(os.Environ(), n.env()...)
	cmd.WaitDelay = 10 * time.Second
	return cmd
}

// Run runs a command inside the node and returns its standard output. Errors include its standard
// error.
func (n *Node) Run(ctx context.Context, in io.Reader, args ...string) (string, error) {
	cmd := n.Command(ctx, args...)
	var out, output bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = in, &out, &output
	if err := cmd.Run(); err != nil {
		return out.String(), fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(output.String()))
	}
	return out.String(), nil
}

// KillComponent sends SIGKILL to a component.
func (n *Node) KillComponent(ctx context.Context, name string) error {
	pid, err := os.ReadFile(filepath.Join(n.Dir, "run", name+".pid"))
	if err != nil {
		return fmt.Errorf("kube: %w", err)
	}
	_, err = n.Run(ctx, nil, "kill", "-KILL", strings.TrimSpace(string(pid)))
	return err
}

// StartComponent restarts a killed component.
func (n *Node) StartComponent(ctx context.Context, name string) error {
	_, err := n.Run(ctx, nil, "start_"+name)
	return err
}

// Logs returns the last lines of each component's log.
func (n *Node) Logs(lines int) string {
	var out strings.Builder
	files, _ := filepath.Glob(filepath.Join(n.Dir, "run", "log", "*.log"))
	for _, f := range files {
		text, _ := os.ReadFile(f)
		all := strings.Split(strings.TrimRight(string(text), "\n"), "\n")
		fmt.Fprintf(&out, "==> %s\n%s\n", filepath.Base(f), strings.Join(all[max(0, len(all)-lines):], "\n"))
	}
	return out.String()
}
