package cluster

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/origin"
)

// Ports that each node listens on in its network namespace.
const (
	gossipPort  = 7946
	PeerPort    = 7947
	metricsPort = 7948
)

// A Node is a `shardwell node` process in its own network namespace.
type Node struct {
	Name      string
	Host      *cage.Host
	CacheDir  string
	CacheSize string // for the next start; "" for that of the Options
	Socket    string
	Binary    string        // the program for the next start; "" for Tools.Shardwell
	Proc      *cage.Process // the most recently started process
	Keeper    *cage.Process // nil unless Options.Keeper is set

	cluster *Cluster
	index   int // in Cluster.Nodes
	flags   []string
	wrapper []string
	mounts  []string
}

// AddNode starts a node on a new host, with the first two nodes as seeds. flags follow
// Options.Flags on its command line.
func (c *Cluster) AddNode(flags ...string) (*Node, error) {
	n, err := c.NewNode(flags...)
	if err != nil {
		return n, err
	}
	return n, n.Start()
}

// NewNode is like AddNode, but does not start the daemon.
func (c *Cluster) NewNode(flags ...string) (*Node, error) {
	name := fmt.Sprintf("n%d", len(c.Nodes)+1)
	h, err := c.Cage.Host(name)
	if err != nil {
		return nil, err
	}
	if c.opts.NodeLink.RateMbit > 0 {
		if err := h.Shape(c.opts.NodeLink); err != nil {
			return nil, err
		}
	}
	dir := filepath.Join(c.Cage.Dir, name)
	n := &Node{
		Name: name, Host: h, cluster: c, index: len(c.Nodes), flags: flags,
		CacheDir: filepath.Join(dir, "cache"), Socket: filepath.Join(dir, "control.sock"),
		Binary: c.opts.Binary,
	}
	if err := os.MkdirAll(n.CacheDir, 0o755); err != nil {
		return nil, err
	}
	c.Nodes = append(c.Nodes, n)
	if c.opts.Keeper {
		return n, n.StartKeeper()
	}
	return n, nil
}

func (n *Node) keeperSocket() string { return filepath.Join(filepath.Dir(n.Socket), "keeper.sock") }

// StartKeeper starts the node's keeper and waits for its socket.
func (n *Node) StartKeeper(flags ...string) (err error) {
	_ = os.Remove(n.keeperSocket())
	// The keeper runs without capabilities, as in the Helm chart.
	args := append([]string{"setpriv", "--bounding-set=-all", "--inh-caps=-all", "--no-new-privs",
		n.cluster.Tools.Keeper, "--socket", n.keeperSocket()}, flags...)
	n.Keeper, err = n.Host.Start(cage.Command{Name: "keeper", Args: args})
	if err != nil {
		return err
	}
	for deadline := time.Now().Add(startWait); ; time.Sleep(pollEvery) {
		if _, err := os.Stat(n.keeperSocket()); err == nil {
			return nil
		}
		if time.Now().After(deadline) || !n.Keeper.Running() {
			return fmt.Errorf("cluster: keeper of %s did not start:\n%s", n.Name, n.Keeper.Output())
		}
	}
}

// ReplaceKeeper kills the keeper, starts a new one, and waits until the node has registered its
// mounts with it.
func (n *Node) ReplaceKeeper(flags ...string) error {
	const message = "keeper connected"
	before := strings.Count(n.Proc.Output(), message)
	if err := n.Keeper.Kill(); err != nil {
		return err
	}
	if err := n.StartKeeper(flags...); err != nil {
		return err
	}
	for deadline := time.Now().Add(startWait); strings.Count(n.Proc.Output(), message) == before; time.Sleep(pollEvery) {
		if time.Now().After(deadline) {
			return fmt.Errorf("cluster: node %s did not reconnect to its keeper:\n%s", n.Name, n.Proc.Output())
		}
	}
	return nil
}

// Crash sends SIGKILL to the node and leaves its mounts in place.
func (n *Node) Crash() error { return n.Proc.Kill() }

// startWait is the timeout for a node's control socket to respond.
const startWait = 30 * time.Second

// Start starts a node that is not running and waits until it responds.
func (n *Node) Start() error {
	if err := n.Launch(); err != nil {
		return err
	}
	deadline := time.Now().Add(startWait)
	for {
		_, err := n.Status()
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) || !n.Proc.Running() {
			return fmt.Errorf("cluster: node %s is not responding: %w\n%s", n.Name, err, n.Proc.Output())
		}
		time.Sleep(pollEvery)
	}
}

// Launch starts the process without waiting for it.
func (n *Node) Launch() error {
	c := n.cluster
	cacheDir := n.CacheDir
	size := c.opts.CacheSize
	if n.index < len(c.opts.CacheSizes) {
		size = c.opts.CacheSizes[n.index]
	}
	if n.CacheSize != "" {
		size = n.CacheSize
	}
	if size != "" {
		cacheDir += "=" + size
	}
	args := []string{
		cmp.Or(n.Binary, c.Tools.Shardwell), "node", "--name", n.Name,
		"--bind", fmt.Sprintf("%s:%d", n.Host.IP, gossipPort),
		"--peer-bind", fmt.Sprintf("%s:%d", n.Host.IP, PeerPort),
		"--metrics-bind", fmt.Sprintf("127.0.0.1:%d", metricsPort),
		"--secret-file", c.SecretFile, "--control-socket", n.Socket,
		"--endpoint", c.Origin.Endpoint(), "--region", origin.Region, "--addressing", "path",
		"--background-fill", "off", // keep origin counts deterministic
	}
	if n.CacheDir != "" {
		args = append(args, "--cache-dir", cacheDir)
	}
	if n.index < len(c.opts.Weights) {
		args = append(args, "--weight", fmt.Sprint(c.opts.Weights[n.index]))
	}
	var seeds []string
	for _, other := range c.Nodes[:min(2, len(c.Nodes))] {
		seeds = append(seeds, fmt.Sprintf("%s:%d", other.Host.IP, gossipPort))
	}
	args = append(args, "--join", strings.Join(seeds, ","))
	if n.Keeper != nil {
		args = append(args, "--keeper-socket", n.keeperSocket())
	}
	if n.index < len(c.opts.Zones) {
		args = append(args, "--zone", c.opts.Zones[n.index])
	}
	args = append(append(args, c.opts.Flags...), n.flags...)
	args = append(slices.Clone(n.wrapper), args...)
	p, err := n.Host.Start(cage.Command{Name: "node", Args: args, Env: n.env(), Cgroup: c.opts.Cgroup})
	if err != nil {
		return err
	}
	n.Proc = p
	return nil
}

func (n *Node) env() []string {
	o := n.cluster.Origin
	return append([]string{
		"AWS_ACCESS_KEY_ID=" + o.AccessKey, "AWS_SECRET_ACCESS_KEY=" + o.SecretKey,
	}, append(o.TrustEnv(), n.cluster.opts.Env...)...)
}

// SetFlags changes the node's own flags for its next start.
func (n *Node) SetFlags(flags ...string) { n.flags = flags }

// SetWrapper sets a command that is prepended to the node's command line at its next start. The
// command must exec the node.
func (n *Node) SetWrapper(args ...string) { n.wrapper = args }

// Running reports whether the node's process is running.
func (n *Node) Running() bool { return n.Proc != nil && n.Proc.Running() }

// Kill sends SIGKILL to the node and detaches its mounts.
func (n *Node) Kill() error {
	err := n.Proc.Kill()
	for _, dir := range n.mounts {
		_ = cage.Detach(dir)
	}
	n.mounts = nil
	return err
}

// stopWait is the timeout for a graceful shutdown.
const stopWait = 30 * time.Second

// Stop sends SIGTERM to the node and waits. A non-zero exit code is an error.
func (n *Node) Stop() error {
	code, err := n.Proc.Stop(stopWait)
	if err == nil && code != 0 {
		err = fmt.Errorf("cluster: node %s exited with %d:\n%s", n.Name, code, n.Proc.Output())
	}
	if n.Keeper != nil {
		return err // the keeper holds the mounts
	}
	for _, dir := range n.mounts {
		_ = cage.Detach(dir)
	}
	n.mounts = nil
	return err
}

// Result is the exit code and output of a command.
type Result struct {
	Code           int
	Stdout, Stderr string
}

// commandWait ends a command that hangs. Warming 10,000 files takes over a minute on a busy machine.
const commandWait = 3 * time.Minute

// Run runs `shardwell ARGS` against this node's control socket, in the test's network namespace.
func (n *Node) Run(args ...string) (Result, error) { return n.RunWithin(commandWait, args...) }

// RunWithin is like Run with an explicit timeout.
func (n *Node) RunWithin(limit time.Duration, args ...string) (Result, error) {
	return n.run(limit, append(slices.Clone(args), "--control-socket", n.Socket))
}

// Command runs `shardwell ARGS` without a control socket.
func (n *Node) Command(args ...string) (Result, error) { return n.run(commandWait, args) }

func (n *Node) run(limit time.Duration, args []string) (Result, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	cmd := exec.CommandContext(ctx, n.cluster.Tools.Shardwell, args...)
	cmd.Env = append(os.Environ(), n.env()...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = time.Second
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	r := Result{Stdout: stdout.String(), Stderr: stderr.String()}
	if cmd.ProcessState != nil {
		r.Code = cmd.ProcessState.ExitCode()
	}
	if err != nil {
		err = fmt.Errorf("shardwell %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(r.Stderr))
	}
	return r, err
}

// Mount mounts uri in a new directory and returns it.
func (n *Node) Mount(uri string, flags ...string) (string, error) {
	dir := filepath.Join(n.cluster.Cage.Dir, n.Name, fmt.Sprintf("mnt%d", len(n.mounts)+1))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	n.mounts = append(n.mounts, dir)
	if _, err := n.Run(append([]string{"mount", uri, dir}, flags...)...); err != nil {
		return "", err
	}
	if !cage.Mounted(dir) {
		return "", fmt.Errorf("cluster: node %s: mount succeeded, but nothing is mounted on %s", n.Name, dir)
	}
	return dir, nil
}

// Umount unmounts a directory that Mount returned.
func (n *Node) Umount(dir string) error {
	_, err := n.Run("umount", dir)
	if err == nil {
		n.mounts = slices.DeleteFunc(n.mounts, func(d string) bool { return d == dir })
	}
	return err
}

// Wipe empties the cache directory of a stopped node, which gives the node a new ID.
func (n *Node) Wipe() error {
	if err := os.RemoveAll(n.CacheDir); err != nil {
		return err
	}
	return os.MkdirAll(n.CacheDir, 0o755)
}

// CacheFile returns the data file of the only object of that size in the node's cache.
func (n *Node) CacheFile(size int64) (string, error) {
	files, err := filepath.Glob(filepath.Join(n.CacheDir, "objects", "*", "*.data"))
	if err != nil {
		return "", err
	}
	for _, f := range files {
		if info, err := os.Stat(f); err == nil && info.Size() == size {
			return f, nil
		}
	}
	return "", fmt.Errorf("cluster: node %s: no cache file of %d bytes among %d", n.Name, size, len(files))
}
