package csi

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sys/unix"
	registerapi "k8s.io/kubelet/pkg/apis/pluginregistration/v1"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/tenant"
)

// An absentDaemon is unreachable until version is set.
type absentDaemon struct {
	Daemon
	version string
}

func (d *absentDaemon) Version(context.Context) (*controlpb.VersionReply, error) {
	if d.version == "" {
		return nil, errors.Join(control.ErrNoNode)
	}
	return &controlpb.VersionReply{Version: d.version}, nil
}

// The driver registers on each start and is ready when the daemon is.
func TestRegistration(t *testing.T) {
	kubelet, log := t.TempDir(), &logBuffer{}
	if err := os.Mkdir(filepath.Join(kubelet, "plugins_registry"), 0o750); err != nil {
		t.Fatal(err)
	}
	m := &machine{t: t, kubelet: kubelet, log: log}
	daemon := &absentDaemon{}
	serve := func() (registerapi.RegistrationClient, csi.IdentityClient, func()) {
		conn, stop := m.driver(func(c *Config) {
			c.SelfRegister, c.Daemon = true, daemon
		})
		reg := dial(t, filepath.Join(kubelet, "plugins_registry", "csi.shardwell.io-reg.sock"))
		return registerapi.NewRegistrationClient(reg), csi.NewIdentityClient(conn), stop
	}
	for range 2 {
		reg, id, stop := serve()
		info, err := reg.GetInfo(t.Context(), &registerapi.InfoRequest{})
		if err != nil || info.GetType() != "CSIPlugin" || info.GetName() != DriverName || !strings.HasSuffix(info.GetEndpoint(), "/csi.sock") {
			t.Errorf("registration: %v, %v", info, err)
		}
		if _, err := reg.NotifyRegistrationStatus(t.Context(), &registerapi.RegistrationStatus{PluginRegistered: true}); err != nil {
			t.Errorf("registration status: %v", err)
		}
		for _, version := range []string{"", "v1"} {
			daemon.version = version
			probe, err := id.Probe(t.Context(), &csi.ProbeRequest{})
			if err != nil || probe.GetReady().GetValue() != (version != "") {
				t.Errorf("probe with daemon version %q: %v, %v", version, probe, err)
			}
		}
		stop()
	}
	if !strings.Contains(log.String(), "registered with the kubelet") {
		t.Errorf("log: %s", log)
	}
}

// The driver is ready once the kubelet has accepted it, and is not live after its sockets are deleted.
func TestProbes(t *testing.T) {
	kubelet := t.TempDir()
	d, err := New(Config{
		Endpoint: filepath.Join(kubelet, "csi.sock"), NodeID: "node-1", KubeletDir: kubelet, Daemon: &absentDaemon{},
		SelfRegister: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	want := func(when string, live, ready bool) {
		t.Helper()
		for path, ok := range map[string]bool{"/healthz": live, "/readyz": ready} {
			w := httptest.NewRecorder()
			d.Probes().ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
			if (w.Code == http.StatusOK) != ok {
				t.Errorf("%s: %s answers %d %s", when, path, w.Code, w.Body)
			}
		}
	}
	want("before the start", false, false)
	background(t, d.Run)
	registration := registerapi.NewRegistrationClient(dial(t, d.registrationSocket()))
	for _, accepted := range []bool{false, true} {
		_, err := registration.NotifyRegistrationStatus(t.Context(), &registerapi.RegistrationStatus{PluginRegistered: accepted})
		if err != nil {
			t.Fatal(err)
		}
		want("after the registration", true, accepted)
	}
	if err := os.Remove(d.registrationSocket()); err != nil {
		t.Fatal(err)
	}
	want("without a socket", false, false)
}

// The kubelet repeats a failed registration only if it sees a new socket.
func TestFailedRegistrationIsRepeated(t *testing.T) {
	d := &Driver{cfg: Config{KubeletDir: t.TempDir()}, log: slog.New(slog.DiscardHandler)}
	background(t, func(ctx context.Context) error { return d.register(ctx, 0) })
	registration := registerapi.NewRegistrationClient(dial(t, d.registrationSocket()))
	if _, err := registration.GetInfo(t.Context(), &registerapi.InfoRequest{}); err != nil {
		t.Fatal(err)
	}
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	creations := os.NewFile(uintptr(fd), "inotify")
	defer creations.Close()
	_, err = unix.InotifyAddWatch(fd, filepath.Dir(d.registrationSocket()), unix.IN_CREATE)
	if err := errors.Join(err, creations.SetReadDeadline(time.Now().Add(time.Minute))); err != nil {
		t.Fatal(err)
	}
	if _, err := registration.NotifyRegistrationStatus(t.Context(), &registerapi.RegistrationStatus{}); err != nil {
		t.Fatal(err)
	}
	if _, err := creations.Read(make([]byte, 4096)); err != nil {
		t.Errorf("no new socket: %v", err)
	}
}

func TestNodeReportsItsZone(t *testing.T) {
	s, _ := fakeDriver(t, newFake(), tenant.Policy{})
	apiErr := errors.New("no API server")
	s.driver.cfg.Labels = func(context.Context) (map[string]string, error) { return map[string]string{"zone": "a"}, apiErr }
	if _, err := s.NodeGetInfo(t.Context(), nil); err == nil {
		t.Error("the driver registered without its zone")
	}
	apiErr = nil
	info, err := s.NodeGetInfo(t.Context(), nil)
	want := map[string]string{"topology.csi.shardwell.io/cache": "true", "zone": "a"}
	if err != nil || !maps.Equal(info.GetAccessibleTopology().GetSegments(), want) {
		t.Errorf("NodeGetInfo = %v, %v", info, err)
	}
}

// A second driver waits for the first to exit and then serves the same socket.
func TestOneDriverAtATime(t *testing.T) {
	m := &machine{t: t, kubelet: t.TempDir(), log: &logBuffer{}}
	socket := filepath.Join(t.TempDir(), "csi.sock")
	change := func(c *Config) { c.Endpoint, c.Daemon = socket, &absentDaemon{version: "v1"} }
	_, stop := m.driver(change)
	probe := func() {
		t.Helper()
		if _, err := csi.NewIdentityClient(dial(t, socket)).Probe(t.Context(), &csi.ProbeRequest{}); err != nil {
			t.Error(err)
		}
	}
	probe()
	_, stopSecond := m.driver(change)
	stop()
	probe()
	stopSecond()
	if _, err := os.Lstat(socket); err == nil {
		t.Error("the socket was not removed")
	}
}
