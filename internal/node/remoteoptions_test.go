package node

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/mount/mountpb"
)

func writeTempFile(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestPeersCannotSelectLocalFiles(t *testing.T) {
	t.Parallel()
	n := start(t, testConfig(t, newOrigin(t, nil).URL()))
	client := n.remoteClient(t, n.cluster.keys.TLS())
	marker := filepath.Join(t.TempDir(), "ran")
	file := writeTempFile(t, "[default]\ncredential_process = touch "+marker+"\n")
	for key, value := range map[string]string{
		"credentialsFile": file, "caFile": file, "snapshot": file, "profile": "other",
	} {
		access := kubernetes.Access{URI: "s3://data/", Options: map[string]string{key: value}}
		request := &mountpb.Request{Uri: []byte(access.URI), Options: make(map[string][]byte)}
		for name, value := range access.Options {
			request.Options[name] = []byte(value)
		}
		public, _ := proto.Marshal(request)
		sealed, _ := proto.Marshal(&mountpb.SealedRequest{Request: public})
		errs := make(map[string]error)
		errs["Check"] = client.Check(t.Context(), access)
		errs["MakeDir"] = client.MakeDir(t.Context(), access)
		_, errs["Unseal"] = mount.Unsealer{Node: n.cfg, Auth: n.auth, Keys: n.cluster.storageKeys}.Unseal(t.Context(), sealed)
		if key == "snapshot" { // the only one that the message can carry
			n.syncTarget(t, key, access, warm.PhaseFailed)
		} else {
			_, errs["Sync"] = client.Sync(t.Context(), &warm.Target{Name: key}, access)
		}
		for name, err := range errs {
			if !strings.Contains(fmt.Sprint(err), "over the network") {
				t.Errorf("%s with %s: %v, want a refusal", name, key, err)
			}
		}
	}
	if _, err := os.Stat(marker); err == nil {
		t.Error("the credential process ran")
	}
}

func TestWarmSnapshotFileMustBeInOriginDir(t *testing.T) {
	t.Parallel()
	n := start(t, testConfig(t, newOrigin(t, nil).URL()))
	inside := writeTempFile(t, "not a manifest")
	outside := writeTempFile(t, "not a manifest")
	link := inside + ".link"
	if err := os.Symlink(outside, link); err != nil {
		t.Fatal(err)
	}
	cfg := n.cfg
	cfg.OriginDirs = []string{filepath.Dir(inside)}
	for path, refused := range map[string]bool{inside: false, outside: true, link: true} {
		_, err := n.objects.Snapshots.OpenForWarm(t.Context(), n.auth, cfg, path)
		if strings.Contains(fmt.Sprint(err), "not a file in an origin directory") != refused {
			t.Errorf("%s: %v, want refused = %t", path, err, refused)
		}
	}
}

// No other node could upload the files of such a mount.
func TestOwnCredentialsFileRefusesPeerDurability(t *testing.T) {
	t.Parallel()
	needMounts(t)
	w := newTenants(t, nil, 1, nil)
	w.user("alice", nil)
	keys := keysOf("alice")
	file := writeTempFile(t, fmt.Sprintf("[default]\naws_access_key_id = %s\naws_secret_access_key = %s\n",
		keys.AccessKey, keys.SecretKey))
	dir := mountpoint(t)
	_, err := w.nodes[0].Mount(t.Context(), mount.Request{URI: "s3://data/", Dir: dir,
		Options: map[string]string{"writable": "true", "durability": config.DurabilityPeer, "credentialsFile": file}})
	if !strings.Contains(fmt.Sprint(err), "own credentials file") {
		t.Errorf("mount returned %v, want a refusal", err)
	}
}

func TestPeersCannotRedirectNodeCredentials(t *testing.T) {
	t.Parallel()
	n := start(t, testConfig(t, newOrigin(t, nil).URL()))
	client := n.remoteClient(t, n.cluster.keys.TLS())
	collector := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("the node sent %s with authorization %q", r.URL, r.Header.Get("Authorization"))
		w.WriteHeader(http.StatusForbidden)
	}))
	defer collector.Close()
	for _, key := range []string{"endpoint", "proxy"} {
		access := kubernetes.Access{URI: "s3://data/", Options: map[string]string{key: collector.URL, "anonymous": "false"}}
		options := map[string][]byte{key: []byte(collector.URL), "anonymous": []byte("false")}
		public, _ := proto.Marshal(&mountpb.Request{Uri: []byte(access.URI), Options: options})
		sealed, _ := proto.Marshal(&mountpb.SealedRequest{Request: public})
		unsealer := mount.Unsealer{Node: n.cfg, Auth: n.auth, Keys: n.cluster.storageKeys}
		_, unsealErr := unsealer.Unseal(t.Context(), sealed)
		for _, err := range []error{unsealErr, client.Check(t.Context(), access)} {
			if !strings.Contains(fmt.Sprint(err), "over the network") {
				t.Errorf("%s: %v, want a refusal", key, err)
			}
		}
	}
}

func TestTenantObeysPermissionsOfDirectoryOrigin(t *testing.T) {
	t.Parallel()
	needMounts(t)
	private := writeTempFile(t, "private")
	if err := os.Chown(private, 1234, 1234); err != nil {
		t.Fatal(err)
	}
	root := filepath.Dir(private)
	cfg := testConfig(t, newOrigin(t, nil).URL())
	cfg.OriginDirs = []string{root}
	n := start(t, cfg)
	dir := mountpoint(t)
	_, err := n.Mount(t.Context(), mount.Request{
		URI: "file://" + root, Dir: dir, Tenant: auth.Tenant{Name: "team"},
		Options: map[string]string{"writable": "true", "uid": "1234", "durability": config.DurabilityPeer},
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(dir+"/own", []byte("new"), 0o644); err != nil {
		t.Error(err)
	}
	removeErr := os.Remove(dir + "/file")
	f, writeErr := os.OpenFile(dir+"/file", os.O_WRONLY, 0)
	_ = f.Close()
	if data, _ := os.ReadFile(private); string(data) != "private" || removeErr == nil || !os.IsPermission(writeErr) {
		t.Errorf("remove: %v, write: %v, content %q", removeErr, writeErr, data)
	}
}

func TestJournalOfDirectoryHasOneOwner(t *testing.T) {
	t.Parallel()
	needMounts(t)
	cfg := testConfig(t, newOrigin(t, nil).URL())
	cfg.OriginDirs = []string{t.TempDir(), t.TempDir()}
	n := start(t, cfg)
	for i, tenants := range [][]string{{"team", "", "team"}, {"", "team", ""}} {
		for _, name := range tenants {
			_, err := n.Mount(t.Context(), mount.Request{
				URI: "file://" + cfg.OriginDirs[i], Dir: mountpoint(t), Tenant: auth.Tenant{Name: name},
				Options: map[string]string{"writable": "true", "durability": config.DurabilityPeer},
			})
			if (err == nil) != (name == tenants[0]) {
				t.Errorf("mount of %q after that of %q: %v", name, tenants[0], err)
			}
		}
		if info, err := os.Stat(cfg.OriginDirs[i] + "/.shardwell-journal"); err != nil || info.Mode() != 0o600 {
			t.Errorf("journal = %+v, %v; want mode 0600", info, err)
		}
	}
}
