package csi

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/tenant"
)

// A fakeMachine implements Daemon and host in memory.
type fakeMachine struct {
	mu          sync.Mutex
	mounts      []fuse.MountEntry
	dead        map[string]bool // disconnected devices
	serial      int
	requests    []mount.Request
	down        error                                            // returned by every daemon call
	onMount     func(ctx context.Context, r mount.Request) error // called before each mount
	failedSaves map[string]string
	waits       map[string]string
	attachErr   error // returned by attach
}

func newFake() *fakeMachine { return &fakeMachine{dead: map[string]bool{}} }

func (f *fakeMachine) Mount(ctx context.Context, r mount.Request) (mount.Reply, error) {
	f.mu.Lock()
	hook, down := f.onMount, f.down
	f.requests = append(f.requests, r)
	f.mu.Unlock()
	if down != nil {
		return mount.Reply{}, down
	}
	if hook != nil {
		if err := hook(ctx, r); err != nil {
			return mount.Reply{}, err
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if e, ok := topmost(f.mounts, r.Dir); ok && !f.dead[e.Device] {
		return mount.Reply{Source: r.URI, Existing: true}, nil
	}
	f.mounts = slices.DeleteFunc(f.mounts, func(e fuse.MountEntry) bool { return e.Dir == r.Dir })
	f.serial++
	f.mounts = append(f.mounts, fuse.MountEntry{Dir: r.Dir, Device: fmt.Sprintf("0:%d", f.serial), Type: "fuse.shardwell", Source: "shardwell#" + r.URI})
	return mount.Reply{Source: r.URI}, nil
}

func (f *fakeMachine) Release(_ context.Context, dir string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.down != nil {
		return f.down
	}
	f.mounts = slices.DeleteFunc(f.mounts, func(e fuse.MountEntry) bool { return e.Dir == dir })
	return nil
}

func (f *fakeMachine) StoreLogs(context.Context, string) error { return f.down }

func (f *fakeMachine) Usage(context.Context, string) (*controlpb.UsageReply, error) {
	return &controlpb.UsageReply{}, f.down
}

func (f *fakeMachine) Waits(context.Context) (*controlpb.WaitsReply, error) {
	return &controlpb.WaitsReply{ByDir: f.waits, FailedSaves: f.failedSaves}, f.down
}

func (f *fakeMachine) Version(context.Context) (*controlpb.VersionReply, error) {
	return &controlpb.VersionReply{Version: "test"}, f.down
}

func (f *fakeMachine) table() ([]fuse.MountEntry, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.mounts), nil
}

func (f *fakeMachine) attach(source, target string, _, _ bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	e, ok := topmost(f.mounts, source)
	switch {
	case f.attachErr != nil:
		return f.attachErr
	case !ok:
		return errors.New("not mounted")
	}
	e.Dir = target
	f.mounts = append(f.mounts, e)
	return nil
}

func (f *fakeMachine) detach(target string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mounts = slices.DeleteFunc(f.mounts, func(e fuse.MountEntry) bool { return e.Dir == target })
	return nil
}

func (f *fakeMachine) alive(dir string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	e, ok := topmost(f.mounts, dir)
	return ok && !f.dead[e.Device]
}

func (f *fakeMachine) abort(dir string) error { return f.detach(dir) }

// crash disconnects all mounts, as killing the daemon does.
func (f *fakeMachine) crash() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range f.mounts {
		f.dead[e.Device] = true
	}
}

func (f *fakeMachine) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

// last returns the credentials of the latest Mount call and the number of calls.
func (f *fakeMachine) last() (auth.Credentials, int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.requests) == 0 {
		return auth.Credentials{}, 0
	}
	return f.requests[len(f.requests)-1].Credentials, len(f.requests)
}

// fakeDriver returns a Node service on f, and its log. By default it allows the node's identity.
func fakeDriver(t testing.TB, f *fakeMachine, policy tenant.Policy) (*nodeService, *logBuffer) {
	t.Helper()
	if policy.NodeIdentity == nil {
		policy.NodeIdentity = []string{"*=*"}
	}
	log := &logBuffer{}
	logger := slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	kubelet := fuse.Canonical(t.TempDir())
	v, err := openVolumes(volumesConfig{
		daemon: f, host: f, log: logger, maxVolumes: 100, maxNamespaceVolumes: 10, root: kubelet, dir: filepath.Join(kubelet, "plugins", DriverName),
	})
	if err != nil {
		t.Fatal(err)
	}
	d := &Driver{cfg: Config{NodeID: "node-1", KubeletDir: kubelet, Daemon: f, MaxVolumes: 100, Policy: policy}, log: logger, volumes: v}
	return &nodeService{driver: d}, log
}

// at returns the target path for a Pod.
func (s *nodeService) at(pod string) string {
	return filepath.Join(s.driver.cfg.KubeletDir, "pods", pod, "volumes", "data", "mount")
}
