package node

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/api/kubernetes/kubernetespb"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/mtls"
	"github.com/shardwell/shardwell/peer/ring"
)

func (r *running) remoteClient(t *testing.T, credentials *mtls.Credentials) *kubernetes.Client {
	t.Helper()
	c, err := kubernetes.NewClient(r.cluster.addr(), credentials)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// syncTarget polls a new target over the network until its first pass has ended.
func (r *running) syncTarget(t *testing.T, name string, a kubernetes.Access, want string) (s *warm.Status) {
	t.Helper()
	c := r.remoteClient(t, r.cluster.keys.TLS())
	a.Tenant.Name = name
	until(t, "the pass ends", func() bool {
		s, _ = c.Sync(t.Context(), &warm.Target{Name: name, RefreshInterval: durationpb.New(time.Hour), LimitBytes: 1 << 30}, a)
		return s.GetNextSync().AsDuration() > 0
	})
	if s.Phase != want {
		t.Fatalf("%s: status = %+v, want phase %s", name, s, want)
	}
	return s
}

func TestRemoteAPIRequiresClusterKeys(t *testing.T) {
	t.Parallel()
	n := start(t, testConfig(t, newOrigin(t, nil).URL()))
	foreign, err := mtls.Derive(mtls.PeerName, [][]byte{make([]byte, 32)})
	if err != nil {
		t.Fatal(err)
	}
	for credentials, want := range map[*mtls.Credentials]error{
		nil: control.ErrNoNode, mtls.New(foreign): control.ErrNoNode, n.cluster.keys.TLS(): nil,
	} {
		if _, err := n.remoteClient(t, credentials).Targets(t.Context()); !errors.Is(err, want) {
			t.Errorf("Targets: error = %v, want %v", err, want)
		}
	}
}

type failingVolumes struct {
	kubernetespb.UnimplementedVolumesServer
	err error
}

func (s failingVolumes) MaxQuota(context.Context, *kubernetespb.Empty) (*kubernetespb.MaxQuotaResponse, error) {
	return nil, s.err
}

func TestRemoteErrorsKeepTheirClass(t *testing.T) {
	t.Parallel()
	n := start(t, testConfig(t, newOrigin(t, nil).URL()))
	c := n.remoteClient(t, n.cluster.keys.TLS())
	for sent, class := range map[error]error{
		fmt.Errorf("a: %w", objstore.ErrPermission): objstore.ErrPermission,
		&config.Error{What: "b"}:                    control.ErrUsage,
		errors.New("permission: c"):                 nil,
	} {
		kubernetespb.RegisterVolumesServer(n.rpc, failingVolumes{err: control.Classify(sent)})
		_, err := c.MaxQuota(t.Context())
		if fmt.Sprint(err) != sent.Error() || errors.Is(err, control.ErrNoNode) ||
			errors.Is(err, objstore.ErrPermission) != errors.Is(class, objstore.ErrPermission) ||
			errors.Is(err, control.ErrUsage) != errors.Is(class, control.ErrUsage) {
			t.Errorf("error = %v, want %v with class %v", err, sent, class)
		}
	}
}

func TestTargetUsesTenantCredentials(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := shards(6, 3<<20)
	w := newTenants(t, files, 2, nil)
	w.user("alice", mayRead(""))
	w.user("lister", onlyList)
	w.user("bob", mayRead("bob/"))
	as := func(user string) kubernetes.Access {
		return kubernetes.Access{URI: "s3://data/", Credentials: keysOf(user)}
	}
	w.nodes[0].syncTarget(t, "lister", as("lister"), warm.PhaseAccessDenied)
	w.nodes[0].syncTarget(t, "alice", as("alice"), warm.PhaseCached)
	if s := w.nodes[0].syncTarget(t, "bob", as("bob"), warm.PhaseAccessDenied); s.Bytes != 0 {
		t.Errorf("a denied tenant learned the size %d", s.Bytes)
	}
	warmed := len(w.Requests())
	for i, n := range w.nodes {
		mustRead(t, w.mount(t, i, "alice", "s3://data/"), files)
		if strings.Contains(n.log.String(), "secret of") {
			t.Error("the log contains a secret key")
		}
	}
	for i, r := range w.Requests() {
		if r.User == "" || (i >= warmed && r.Op == objstore.OpGet) {
			t.Errorf("unexpected origin request %+v", r)
		}
	}
}

func TestTargetThatOutgrowsItsLimitLosesItsPin(t *testing.T) {
	t.Parallel()
	needMounts(t)
	w := newTenants(t, shards(2, 1<<20), 1, nil)
	w.user("alice", mayRead(""))
	n := w.nodes[0]
	c := n.remoteClient(t, n.cluster.keys.TLS())
	target := &warm.Target{Name: "a", Tenant: "alice", Pin: true, RefreshInterval: durationpb.New(time.Hour), LimitBytes: 3 << 20}
	access := kubernetes.Access{URI: "s3://data/", Credentials: keysOf("alice")}
	access.Tenant.Name = "alice"
	until(t, "the target is cached", func() bool {
		s, _ := c.Sync(t.Context(), target, access)
		return s.GetPhase() == warm.PhaseCached
	})
	classes := func() (classes []evict.Class) {
		if _, _, err := n.usage.Usage(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := n.store.Walk(t.Context(), func(ring.Key) bool { return true }, func(obj chunk.Object) error {
			class, _ := n.policy.Classify(obj, obj.ID())
			classes = append(classes, class)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		return slices.Compact(classes)
	}
	if got := classes(); !slices.Equal(got, []evict.Class{evict.Pinned}) {
		t.Fatalf("within the limit, the classes are %v", got)
	}
	added := map[string][]byte{"added": randomBytes(2<<20, 1)}
	put(t, w.origin, "new/added", added["added"])
	mustRead(t, w.mount(t, 0, "alice", "s3://data/new/"), added)
	until(t, "the data ranks as mounted", func() bool { return slices.Equal(classes(), []evict.Class{evict.Protected}) })
}

func TestTargetWithCustomCA(t *testing.T) {
	t.Parallel()
	w := newTenants(t, shards(6, 1000), 2, func(_ int, cfg *config.Config) { cfg.ControlSocket = filepath.Join(t.TempDir(), "s") })
	w.user("alice", mayRead(""))
	server := httptest.NewTLSServer(w.Guard)
	t.Cleanup(server.Close)
	w.nodes[0].syncTarget(t, "alice", kubernetes.Access{
		URI: "s3://data/", Credentials: keysOf("alice"), Options: map[string]string{"endpoint": server.URL},
		CA: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})),
	}, warm.PhaseCached)
}

func TestTargetIsConfinedToItsDirectory(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	dir := filepath.Join(root, "team")
	if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, "a"), []byte("a"), 0o600)); err != nil {
		t.Fatal(err)
	}
	cfg := testConfig(t, newOrigin(t, nil).URL())
	cfg.OriginDirs = []string{root}
	n := start(t, cfg)
	n.syncTarget(t, "root", kubernetes.Access{URI: "file://" + dir, Tenant: auth.Tenant{Dir: root}}, warm.PhaseCached)
	n.syncTarget(t, "team", kubernetes.Access{URI: "file://" + dir, Tenant: auth.Tenant{Dir: dir}}, warm.PhaseFailed)
}

func TestTenantIsNotToldWhatHoldsTheSpace(t *testing.T) {
	t.Parallel()
	files := shards(8, 1<<20)
	files["private/model"] = randomBytes(10<<20, 99)
	w := newTenants(t, files, 1, func(_ int, cfg *config.Config) { cfg.CacheDirs[0].Budget = 16 << 20 })
	w.user("alice", mayRead("d/"))
	w.user("bob", mayRead("private/"))
	c := w.nodes[0].remoteClient(t, w.nodes[0].cluster.keys.TLS())
	for _, tt := range []struct{ user, prefix, phase string }{{"bob", "private/", warm.PhaseCached}, {"alice", "d/", warm.PhaseNoSpace}} {
		target := &warm.Target{Name: tt.user, Tenant: tt.user, RefreshInterval: durationpb.New(time.Hour), LimitBytes: 1 << 30}
		access := kubernetes.Access{URI: "s3://data/" + tt.prefix, Credentials: keysOf(tt.user)}
		access.Tenant.Name = tt.user
		var status *warm.Status
		until(t, "the phase is "+tt.phase, func() bool {
			status, _ = c.Sync(t.Context(), target, access)
			return status.GetPhase() == tt.phase
		})
		if tt.user == "alice" && strings.Contains(status.String(), "private") {
			t.Errorf("the status names another tenant's data: %v", status)
		}
		target.Force = true
		if _, err := c.Sync(t.Context(), target, access); err == nil {
			t.Error("a Dataset was accepted with force")
		}
	}
}
