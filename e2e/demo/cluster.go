package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/mount"
)

const (
	startTimeout  = 2 * time.Minute // for all nodes to join and mount, even on a loaded machine
	stopTimeout   = time.Minute     // between SIGTERM and SIGKILL
	readerTimeout = 2 * time.Second // for canceled readers to return
	pollInterval  = 50 * time.Millisecond
	maxLogBytes   = 800 // log tail included in an error
)

// A cluster is the set of node processes.
type cluster struct {
	executable, dir, endpoint string
	secret                    string   // secret file
	console                   string   // address on the first node
	flags                     []string // additional flags of every node
	mounts                    bool     // whether the machine allows mounts
	all                       []*member
	launcher                  *launcher
}

// A member is one node process.
type member struct {
	name, dir           string
	mount, socket, log  string
	bind, peer, metrics string
	process             *exec.Cmd
	exited              chan struct{} // closed when the process exits
	client              *control.Client
}

func newCluster(executable, dir, endpoint string) *cluster {
	return &cluster{
		executable: executable, dir: dir, endpoint: endpoint, secret: filepath.Join(dir, "secret"),
		mounts: machinetest.UserFUSE.Try() == nil, launcher: newLauncher(),
	}
}

// start launches n nodes, and mounts the dataset on each if the machine allows it.
func (c *cluster) start(ctx context.Context, n int) error {
	secret := make([]byte, 32)
	_, _ = rand.Read(secret) // cannot fail
	if err := os.WriteFile(c.secret, []byte(hex.EncodeToString(secret)+"\n"), 0o600); err != nil {
		return err
	}
	addrs, err := freeAddrs(3*n + 1)
	if err != nil {
		return fmt.Errorf("find free ports: %w", err)
	}
	c.console = addrs[3*n]
	for i := range n {
		m := &member{name: fmt.Sprintf("node-%d", i+1), exited: make(chan struct{})}
		m.dir = filepath.Join(c.dir, m.name)
		m.mount, m.socket, m.log = filepath.Join(m.dir, "mount"), filepath.Join(m.dir, "control.sock"), filepath.Join(m.dir, "log")
		m.bind = addrs[3*i]
		m.peer = addrs[3*i+1]
		m.metrics = addrs[3*i+2]
		if err := os.MkdirAll(m.mount, 0o700); err != nil {
			return err
		}
		if err := c.launch(m); err != nil {
			return fmt.Errorf("start %s: %w", m.name, err)
		}
		c.all = append(c.all, m)
	}
	return c.join(ctx)
}

// join waits for the ring to converge and then mounts.
func (c *cluster) join(ctx context.Context) error {
	startCtx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	for _, m := range c.all {
		if err := m.await(startCtx, len(c.all)); err != nil {
			return m.wrapError(ctx, "start", err)
		}
	}
	if !c.mounts {
		return nil
	}
	for _, m := range c.all {
		req := mount.Request{URI: bucketURI, Dir: m.mount}
		if _, err := m.client.Mount(startCtx, req); err != nil {
			return m.wrapError(ctx, "mount", err)
		}
	}
	return nil
}

// command runs a shardwell command against m and returns its output.
func (c *cluster) command(ctx context.Context, m *member, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, c.executable, args...)
	cmd.Env = append(cleanEnviron(os.Environ()), "SHARDWELL_CONTROL_SOCKET="+m.socket, "SHARDWELL_NODE_SETTINGS=true")
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", m.wrapError(ctx, strings.Join(args, " "), fmt.Errorf("%w: %s", err, bytes.TrimSpace(out)))
	}
	return string(out), nil
}

// withFile calls use with a path at which m provides an object: in its mount, or else in a temporary copy from
// `shardwell get`. A file that use opens stays readable afterwards.
func (c *cluster) withFile(ctx context.Context, m *member, key string, use func(path string) error) error {
	if c.mounts {
		return use(filepath.Join(m.mount, key))
	}
	dir, err := os.MkdirTemp(m.dir, "copy")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if _, err := c.command(ctx, m, "get", bucketURI+key, dir); err != nil {
		return err
	}
	return use(filepath.Join(dir, filepath.Base(key)))
}

// wrapError returns ctx's cause if it is done, and otherwise err with m's log.
func (m *member) wrapError(ctx context.Context, what string, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return m.failed(what, err)
}

// launch starts m's process.
func (c *cluster) launch(m *member) error {
	log, err := os.Create(m.log)
	if err != nil {
		return err
	}
	defer log.Close()
	args := []string{
		"node", "--name", m.name, "--cache-dir", filepath.Join(m.dir, "cache"),
		"--bind", m.bind, "--peer-bind", m.peer, "--metrics-bind", m.metrics, "--control-socket", m.socket,
		"--secret-file", c.secret, "--endpoint", c.endpoint, "--region", "us-east-1", "--addressing", "path", "--anonymous",
		"--stripe-threshold", "64Mi", // stripe the checkpoint as if it were a large one
	}
	if len(c.all) > 0 {
		args = append(args, "--join", c.all[0].bind)
	} else {
		args = append(args, "--console-bind", c.console)
	}
	m.process = exec.Command(c.executable, append(args, c.flags...)...)
	m.process.Env = cleanEnviron(os.Environ())
	m.process.Stdout, m.process.Stderr = log, log
	// A separate process group keeps Ctrl-C from reaching the node directly. Pdeathsig makes it
	// unmount if the demo is killed.
	m.process.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	if err := c.launcher.start(m.process); err != nil {
		return err
	}
	go func() {
		_ = m.process.Wait() // the log records any failure
		close(m.exited)
	}()
	return nil
}

// cleanEnviron removes the variables that would change a node's configuration.
func cleanEnviron(environ []string) []string {
	var out []string
	for _, kv := range environ {
		upper := strings.ToUpper(kv)
		if !strings.HasPrefix(kv, "SHARDWELL_") && !strings.HasPrefix(kv, "AWS_") && !strings.HasPrefix(upper, "HTTP_PROXY=") {
			out = append(out, kv)
		}
	}
	return out
}

// await waits until the node's ring has n live owners.
func (m *member) await(ctx context.Context, n int) error {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		alive, err := m.alive(ctx)
		if alive == n {
			return nil
		}
		select {
		case <-tick.C:
		case <-m.exited:
			return errors.New("process exited")
		case <-ctx.Done():
			if err == nil {
				err = fmt.Errorf("%d of %d members joined", alive, n)
			}
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// alive returns the number of live owners in the node's ring.
func (m *member) alive(ctx context.Context) (int, error) {
	if m.client == nil {
		client, err := control.Dial(ctx, m.socket)
		if err != nil {
			return 0, err
		}
		m.client = client
	}
	st, err := m.client.Status(ctx)
	n := 0
	for _, other := range st.GetMembers() {
		if other.State == "alive" && other.OwnedShare > 0 {
			n++
		}
	}
	return n, err
}

// failed adds the tail of the node's log to err.
func (m *member) failed(what string, err error) error {
	log, _ := os.ReadFile(m.log)
	if len(log) > maxLogBytes {
		log = log[len(log)-maxLogBytes:]
	}
	if len(bytes.TrimSpace(log)) == 0 {
		return fmt.Errorf("%s of %s: %w", what, m.name, err)
	}
	return fmt.Errorf("%s of %s: %w; log tail: %s", what, m.name, err, bytes.TrimSpace(log))
}

// killLast ends the last node with SIGKILL and removes it from the cluster.
func (c *cluster) killLast() error {
	m := c.all[len(c.all)-1]
	if err := m.process.Process.Kill(); err != nil {
		return m.failed("kill", err)
	}
	<-m.exited
	c.all = c.all[:len(c.all)-1]
	return m.client.Close()
}

// stop sends SIGTERM to all nodes and kills those that do not exit in time.
func (c *cluster) stop() error {
	var errs []error
	for _, m := range c.all {
		if m.client != nil {
			_ = m.client.Close()
		}
		_ = m.process.Process.Signal(syscall.SIGTERM)
	}
	deadline := time.NewTimer(stopTimeout)
	defer deadline.Stop()
	late := false
	for _, m := range c.all {
		if !late {
			select {
			case <-m.exited:
				continue
			case <-deadline.C:
				late = true
			}
		}
		select {
		case <-m.exited:
			continue
		default:
		}
		errs = append(errs, m.failed("shutdown", fmt.Errorf("still running %v after SIGTERM", stopTimeout)))
		_ = syscall.Kill(-m.process.Process.Pid, syscall.SIGKILL)
		unmountAll(m.dir)
		<-m.exited
	}
	c.launcher.stop()
	return errors.Join(errs...)
}

// freeAddrs returns n unused addresses. Their loopback host is random, because any program may take a free port of
// 127.0.0.1 before a node listens on it.
func freeAddrs(n int) ([]string, error) {
	first, err := machinetest.FreeAddr()
	if err != nil {
		return nil, err
	}
	host, _, _ := strings.Cut(first, ":")
	var addrs []string
	for range n {
		l, err := net.Listen("tcp", host+":0")
		if err != nil {
			return nil, err
		}
		defer l.Close() // keep it open so that the ports are distinct
		addrs = append(addrs, l.Addr().String())
	}
	return addrs, nil
}
