package cloud_test

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/azure"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/gcs"
	"github.com/shardwell/shardwell/objstore/writer"
)

var providers = map[string]cloud.Provider{"gs": gcs.Provider{}, "az": azure.Provider{}}

const (
	tokenKey   = `{"type": "access_token", "access_token": "t"}` // for GCS
	accountKey = `{"account": "account", "account_key": "c2VjcmV0"}`
)

// TestMain hides the credentials of this machine.
func TestMain(m *testing.M) {
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		if name == "HOME" || strings.HasPrefix(name, "AZURE_") || strings.HasPrefix(name, "GOOGLE_") {
			os.Unsetenv(name)
		}
	}
	os.Exit(m.Run())
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func connect(t *testing.T, cfg cloud.Config) cloud.Client {
	t.Helper()
	transport, err := cloud.NewTransport(cfg)
	check(t, err)
	t.Cleanup(transport.Close)
	client, err := providers[cfg.Scheme].Connect(cfg, transport, nil)
	check(t, err)
	return client
}

func open(t *testing.T, cfg cloud.Config, bucket string) *cloud.Store {
	t.Helper()
	store, err := cloud.NewStore(connect(t, cfg), cfg.Scheme, bucket)
	check(t, err)
	return store
}

// serve returns the bucket "data" at a server with the given handler. It is anonymous without a key.
func serve(t *testing.T, scheme string, key cloud.Key, handler http.HandlerFunc) *cloud.Store {
	t.Helper()
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return open(t, cloud.Config{Scheme: scheme, Endpoint: server.URL, Key: key, Anonymous: key == ""}, "data")
}

// A gate repeats a request once, without a delay.
type gate struct{}

func (gate) Do(_ context.Context, _ string, attempt func() error) error {
	err := attempt()
	if err != nil && !objstore.IsPermanent(err) {
		return attempt()
	}
	return err
}

func (gate) WaitN(context.Context, int) error { return nil }

func newWriter(s *cloud.Store) *cloud.Writer {
	return s.Writer(writer.Config{Gate: gate{}, Timeout: time.Minute, Stats: new(objstore.WriteStats)})
}

var privateKey = sync.OnceValue(func() *rsa.PrivateKey {
	key, _ := rsa.GenerateKey(rand.Reader, 2048)
	return key
})

// serviceAccount returns the key file of a Google service account, with the given fields replaced.
func serviceAccount(fields map[string]any) cloud.Key {
	der, _ := x509.MarshalPKCS8PrivateKey(privateKey())
	file := map[string]any{
		"type": "service_account", "client_email": "job@project.iam.gserviceaccount.com",
		"private_key": string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})),
		"token_uri":   "https://oauth2.googleapis.com/token",
	}
	maps.Copy(file, fields)
	text, _ := json.Marshal(file)
	return cloud.Key(text)
}
