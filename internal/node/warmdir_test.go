package node

import (
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/origin"
)

func ignoreWarmStatus(*warm.Status) error { return nil }

// Whatever the source of a mount's credentials, every node downloads with them and with no others, and the mount then
// finds the data in the cache.
func TestWarmDirUsesTheCredentialsOfTheMount(t *testing.T) {
	t.Parallel()
	needMounts(t)
	home := t.TempDir()
	save := func(name, text string) string {
		path := filepath.Join(home, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	profile := func(name, user string) string {
		return fmt.Sprintf("[%s]\naws_access_key_id = %s\naws_secret_access_key = secret of %[2]s\n", name, user)
	}
	files, all := make(map[string][]byte), make(map[string][]byte)
	for i := range 6 {
		name := fmt.Sprint(i)
		files[name] = randomBytes(1000, uint64(i))
		for prefix := range 10 {
			all[fmt.Sprint(prefix, "/", name)] = files[name]
		}
	}
	nodeFile := save("node", profile("default", "node")+profile("other", "alice"))
	w := newTenants(t, all, 2, func(_ int, cfg *config.Config) { cfg.Anonymous, cfg.CredentialsFile = false, nodeFile })
	for _, user := range []string{"node", "alice", "bob"} {
		w.user(user, nil)
	}
	w.SetUser("", objstoretest.User{})
	exchange, plain, secure := httptest.NewServer(new(sts)), httptest.NewServer(w.Guard), httptest.NewTLSServer(w.Guard)
	for _, server := range []*httptest.Server{exchange, plain, secure} {
		t.Cleanup(server.Close)
	}
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw}))
	alice := profile("default", "alice")
	type options = map[string]string
	for i, c := range []struct {
		name, user string
		options    options
		given      auth.Credentials
	}{
		{name: "node", user: "node"},
		{name: "node's file", user: "node", options: options{"credentialsFile": nodeFile}},
		{name: "anonymous", options: options{"anonymous": "true"}},
		{name: "file", user: "alice", options: options{"credentialsFile": save("alice", alice)}},
		{name: "rotated", user: "bob", options: options{"credentialsFile": save("rotated", alice)}},
		{name: "endpoint", user: "alice", options: options{"credentialsFile": save("endpoint", alice+"endpoint_url = "+plain.URL)}},
		{name: "profile", user: "alice", options: options{"profile": "other"}},
		{name: "keys", user: "alice", given: keysOf("alice")},
		{name: "CA", user: "alice", given: keysOf("alice"), options: options{"endpoint": secure.URL, "caFile": save(origin.CAFileName(ca), ca)}},
		{name: "token", user: "alice", given: auth.Credentials{WebIdentityToken: token("alice", 1, true), RoleARN: "arn:role", STSEndpoint: exchange.URL}},
	} {
		n, dir, prefix := w.nodes[0], mountpoint(t), fmt.Sprint(i, "/")
		if _, err := n.Mount(t.Context(), mount.Request{URI: "s3://data/" + prefix, Dir: dir, Options: c.options, Credentials: c.given}); err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		if c.name == "rotated" {
			m, _ := n.mounts.Lookup(dir)
			before := m.Principal.Identity()
			save("rotated", profile("default", "bob"))
			until(t, "the mount has the new keys", func() bool { return m.Principal.Identity() != before })
		}
		w.Requests()
		if err := n.WarmDir(t.Context(), nil, dir, false, ignoreWarmStatus); err != nil {
			t.Errorf("%s: %v", c.name, err)
			continue
		}
		for _, r := range w.Requests() {
			if strings.HasPrefix(r.Name, prefix) && r.User != c.user {
				t.Errorf("%s: request with other credentials: %+v", c.name, r)
			}
		}
		if err := readAll(dir, files); err != nil {
			t.Errorf("%s: %v", c.name, err)
		}
		for _, r := range w.Requests() {
			if r.Op == objstore.OpGet {
				t.Errorf("%s: download after the warm-up: %+v", c.name, r)
			}
		}
	}
}

func TestWarmDirSendsNoCredentialsInClear(t *testing.T) {
	t.Parallel()
	needMounts(t)
	w := newTenants(t, map[string][]byte{"x": {1}}, 2, func(_ int, cfg *config.Config) { cfg.Insecure = true })
	w.user("alice", nil)
	w.SetUser("", objstoretest.User{})
	file := writeTempFile(t, "[default]\naws_access_key_id = alice\naws_secret_access_key = secret of alice\n")
	for name, req := range map[string]mount.Request{
		"node": {},
		"file": {Options: map[string]string{"credentialsFile": file}},
		"keys": {Credentials: keysOf("alice")},
	} {
		req.URI = "s3://data/"
		req.Dir = mountpoint(t)
		if _, err := w.nodes[0].Mount(t.Context(), req); err != nil {
			t.Fatal(err)
		}
		err := w.nodes[0].WarmDir(t.Context(), nil, req.Dir, false, ignoreWarmStatus)
		refused := strings.Contains(fmt.Sprint(err), "--secret-file")
		if (name == "node" && err != nil) || (name != "node" && !refused) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestWarmDirOfAVolumeKeepsToTheLimitsOfItsNamespace(t *testing.T) {
	t.Parallel()
	needMounts(t)
	const mib, tenant = 1 << 20, "namespace/team"
	n := start(t, testConfig(t, newOrigin(t, map[string][]byte{"x": randomBytes(2*mib, 1)}).URL()))
	for _, c := range []struct {
		quota string
		limit int64
		fits  bool
	}{{"0", 11 * mib, false}, {"1Mi", 20 * mib, false}, {"3Mi", 20 * mib, true}} {
		rule := dataset.Rule{
			Dataset: evict.Dataset{Origin: "https://o", Bucket: "b"}, Name: "team/dataset", Tenant: tenant, Bytes: 10 * mib, LimitBytes: c.limit,
		}
		if err := n.policy.Registry.Reserve(t.Context(), rule, time.Hour); err != nil {
			t.Fatal(err)
		}
		rule.Name, rule.LimitBytes = tenant+"/DIR-"+n.id+"-of-a-killed-daemon", 20*mib // must not count
		if err := n.policy.Registry.Reserve(t.Context(), rule, time.Hour); err != nil {
			t.Fatal(err)
		}
		req := mount.Request{URI: "s3://data/", Dir: mountpoint(t), Options: map[string]string{"quota": c.quota}, Tenant: auth.Tenant{Name: tenant}}
		if _, err := n.Mount(t.Context(), req); err != nil {
			t.Fatal(err)
		}
		err := n.WarmDir(t.Context(), nil, req.Dir, false, ignoreWarmStatus)
		if (c.fits && err != nil) || (!c.fits && !strings.Contains(fmt.Sprint(err), "left of its limit")) {
			t.Errorf("%+v: %v", c, err)
		}
		if err := n.Umount(t.Context(), req.Dir); err != nil {
			t.Fatal(err)
		}
	}
}

func TestWarmUpWaitsForAFrozenDisk(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := make(map[string][]byte)
	for i := range 300 { // more than a node starts at once
		files[fmt.Sprint(i)] = randomBytes(1000, uint64(i))
	}
	frozen := newFailingDisk(t)
	w := newTenants(t, files, 1, func(_ int, cfg *config.Config) {
		cfg.CacheDirs = []config.CacheDir{{Path: filepath.Join(frozen.dir, "cache")}}
		cfg.DiskTimeout = config.Duration(time.Second)
	})
	thaw := func() { exec.Command("fsfreeze", "--unfreeze", frozen.dir).Run() }
	defer thaw()
	var downloads atomic.Int64
	w.SetUser("", objstoretest.User{Allow: func(op objstore.Op, _ string) bool {
		if op == objstore.OpGet && downloads.Add(1) == 1 {
			return exec.Command("fsfreeze", "--freeze", frozen.dir).Run() == nil
		}
		return true
	}})
	n := w.nodes[0]
	var reportsWhileDown int
	err := n.WarmDir(t.Context(), nil, n.mountOn(t, "s3://data/"), false, func(*warm.Status) error {
		if n.disks.Dirs()[0].State() != disk.Down {
			return nil
		}
		reportsWhileDown++
		if reportsWhileDown == 3 {
			if downloads.Load() >= int64(len(files)) {
				t.Error("the downloads did not wait for the disk")
			}
			thaw()
		}
		return nil
	})
	if err != nil || reportsWhileDown < 3 {
		t.Errorf("WarmDir = %v, with %d reports while the disk was down", err, reportsWhileDown)
	}
}

func TestOnlyTheAdministratorForcesAWarmUp(t *testing.T) {
	t.Parallel()
	n := start(t, testConfig(t, newOrigin(t, nil).URL()))
	wantErrorLine(t, n.WarmDir(t.Context(), &fuse.User{UID: 1000}, t.TempDir(), true, ignoreWarmStatus), "--force")
}
