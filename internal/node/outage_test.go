package node

import (
	"errors"
	"net/http/httptest"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/objstore/hf/hftest"
)

// shortTimers makes metadata expire, and outages be detected, within a second or two.
func shortTimers(_ int, cfg *config.Config) {
	cfg.OriginTimeout = config.Duration(10 * time.Second)
	cfg.Consistency.TTL = time.Second
}

func TestPinnedHubRepositorySurvivesOutage(t *testing.T) {
	shorttest.Skip(t)
	needMounts(t)
	hub := hftest.New(t, hftest.Config{Repo: "org/model"})
	t.Setenv("HF_ENDPOINT", hub.URL)
	files := map[string][]byte{"config.json": []byte("{}"), "weights/a": randomBytes(5000, 1)}
	commit := hub.Commit(files)
	nodes := startCluster(t, "http://unused.invalid", 3, shortTimers)
	nodes[0].warmUp(t, &warm.Target{Sources: []string{"hf://org/model/"}, PinFor: durationpb.New(time.Hour)}, warm.PhaseCached)
	hub.Stop()
	for _, n := range nodes {
		everyNodeReads(t, []string{n.mountOn(t, "hf://org/model@"+commit), n.mountOn(t, "hf://org/model")}, files)
	}
}

func TestPinSurvivesRestartWithoutStoreAndCredentials(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := testFiles()
	front := httptest.NewServer(proxyTo(t, newOrigin(t, files)))
	defer front.Close()
	cfg := testConfig(t, front.URL)
	shortTimers(0, &cfg)
	cfg.Anonymous = false
	cfg.CredentialsFile = filepath.Join(t.TempDir(), "credentials")
	keys := cfg.CredentialsFile + ".json"
	err := errors.Join(
		os.WriteFile(cfg.CredentialsFile, []byte("[default]\ncredential_process = cat "+keys+"\n"), 0o600),
		os.WriteFile(keys, []byte(`{"Version": 1, "AccessKeyId": "a", "SecretAccessKey": "s"}`), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	n := start(t, cfg)
	n.warmUp(t, &warm.Target{Sources: wholeBucket, PinFor: durationpb.New(time.Hour)}, warm.PhaseCached)
	front.Close()
	if err := errors.Join(n.stop(), os.Remove(keys)); err != nil {
		t.Fatal(err)
	}
	everyNodeReads(t, []string{start(t, cfg).mountOn(t, "s3://data/")}, files)
}

func TestTenantReadsDuringOutageOnlyIfAllowed(t *testing.T) {
	t.Parallel()
	needMounts(t)
	for ttl, want := range map[time.Duration]error{0: syscall.EIO, time.Hour: nil} {
		t.Run(ttl.String(), func(t *testing.T) {
			t.Parallel()
			files := map[string][]byte{"a": []byte("data")}
			proxies, useProxy := withProxies(t, 2)
			w := newTenants(t, files, 2, func(i int, cfg *config.Config) {
				useProxy(i, cfg)
				shortTimers(i, cfg)
				cfg.Consistency.TTL = time.Hour
				cfg.AuthTTL = config.Duration(time.Second)
				cfg.OutageAuthTTL = config.Duration(ttl)
			})
			w.user("alice", nil)
			dirs := []string{w.mount(t, 0, "alice", "s3://data/"), w.mount(t, 1, "alice", "s3://data/")}
			everyNodeReads(t, dirs, files)
			for _, p := range proxies {
				p.down.Store(true)
			}
			time.Sleep(time.Second) // the authorization expires
			if err := readAll(dirs[0], files); !errors.Is(err, want) {
				t.Errorf("read: %v, want %v", err, want)
			}
		})
	}
}
