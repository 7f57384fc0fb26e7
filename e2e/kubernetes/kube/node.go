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
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
)

// A Node is a machine with its own network, mount, PID and cgroup namespaces.
type Node struct {
	Name string
	Zone string // label topology.kubernetes.io/zone
	Rack string // label example.com/rack
	Host *cage.Host
	Dir  string // state and logs

	podCIDR string
	scripts string
	proc    *cage.Process
}

// Process names of the components.
const (
	Kubelet    = "kubelet"
	Containerd = "containerd"
	APIServer  = "kube-apiserver"
	Etcd       = "etcd"

	// These run only once a test has started them.
	VolcanoController = "vc-controller-manager"
	VolcanoScheduler  = "vc-scheduler"
)

// Start starts the node with its previous state and waits until it is ready.
func (n *Node) Start() (err error) {
	n.proc, err = n.Host.Start(cage.Command{
		Name: "init", Args: []string{"bash", filepath.Join(n.scripts, "start.sh")}, Env: []string{"KUBE_DIR=" + n.Dir},
	})
	if err != nil {
		return err
	}
	for n.proc.Running() { // the script exits if a component does not start in time
		if _, err := os.Stat(filepath.Join(n.Dir, "run", "ready")); err == nil {
			return nil
		}
		time.Sleep(50 * time.Millisecond)
	}
	return fmt.Errorf("kube: %s did not start:\n%s\n%s", n.Name, n.proc.Output(), n.Logs(10))
}

// Stop kills all of the node's processes and waits for them to exit.
func (n *Node) Stop() error {
	if n.proc == nil {
		return nil
	}
	err := n.proc.Kill()
	text, _ := os.ReadFile(filepath.Join(n.Dir, "run", "cgroups"))
	deadline := time.Now().Add(30 * time.Second)
	for cgroup := range strings.Lines(string(text)) {
		for !removeTree(strings.TrimSpace(cgroup)) && time.Now().Before(deadline) {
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

// Run runs a command inside the node and returns its standard output. Errors include its standard
// error. PATH includes kubectl, helm and ctr.
func (n *Node) Run(ctx context.Context, in io.Reader, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(n.scripts, "in.sh"), append([]string{n.Dir}, args...)...)
	cmd.WaitDelay = 10 * time.Second
	var out, output bytes.Buffer
	cmd.Stdin = in
	cmd.Stdout = &out
	cmd.Stderr = &output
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

// StartComponent starts a component that is not running and waits until it responds.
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
		fmt.Fprintf(&out, "==> %s %s\n%s\n", n.Name, filepath.Base(f), strings.Join(all[max(0, len(all)-lines):], "\n"))
	}
	return out.String()
}
