package cloud_test

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/azure"
	"github.com/shardwell/shardwell/objstore/cloud"
)

const authority = "https://login.microsoftonline.com/contoso.example"

// An internet is a proxy that plays the token services and stores of both clouds.
type internet struct {
	cloud.Config // the route through the proxy
	issued       atomic.Int32
	refuse       atomic.Bool // token requests

	mu    sync.Mutex
	hosts []string // that were contacted
}

func newInternet(t *testing.T) *internet {
	n := new(internet)
	template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour), DNSNames: []string{
		"*.googleapis.com", "login.microsoftonline.com", "account.blob.core.windows.net", "sts.example",
	}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, privateKey().Public(), privateKey())
	check(t, err)
	n.CAFile = writeFile(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	server := httptest.NewUnstartedServer(n)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: privateKey()}}}
	server.StartTLS()
	t.Cleanup(server.Close)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n.mu.Lock()
		n.hosts = append(n.hosts, strings.TrimSuffix(r.Host, ":443"))
		n.mu.Unlock()
		tunnel(w, server.Listener.Addr().String())
	}))
	t.Cleanup(proxy.Close)
	n.Proxy = proxy.URL
	return n
}

func tunnel(w http.ResponseWriter, address string) {
	far, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	defer far.Close()
	near, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	fmt.Fprint(near, "HTTP/1.1 200 OK\r\n\r\n")
	go func() {
		defer near.Close()
		io.Copy(near, far)
	}()
	io.Copy(far, near)
}

// ServeHTTP accepts only the latest token, for which it reports every object as missing.
func (n *internet) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	switch {
	case strings.HasSuffix(r.URL.Path, "/openid-configuration"):
		fmt.Fprintf(w, `{"issuer": "%s/v2.0", "authorization_endpoint": "%[1]s/authorize", `+
			`"token_endpoint": "%[1]s/token"}`, authority)
	case strings.HasSuffix(r.URL.Path, "/discovery/instance"):
		fmt.Fprintf(w, `{"tenant_discovery_endpoint": "%s/v2.0/.well-known/openid-configuration"}`, authority)
	case strings.HasSuffix(r.URL.Path, "/token") && n.refuse.Load():
		http.Error(w, `{"error": "invalid_grant"}`, http.StatusBadRequest)
	case strings.HasSuffix(r.URL.Path, "/token"):
		fmt.Fprintf(w, `{"access_token": "token-%d", "token_type": "Bearer", "expires_in": 3600}`, n.issued.Add(1))
	case r.Header.Get("Authorization") == fmt.Sprint("Bearer token-", n.issued.Load()):
		storeError(w, http.StatusNotFound, "")
	default:
		storeError(w, http.StatusUnauthorized, "")
	}
}

func (n *internet) config(scheme string, key cloud.Key) cloud.Config {
	cfg := n.Config
	cfg.Scheme = scheme
	cfg.Key = key
	if scheme == "az" {
		cfg.Endpoint = "https://account.blob.core.windows.net"
	}
	return cfg
}

func (n *internet) contacted() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(n.hosts))), " ")
}

func writeFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "file")
	check(t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// federated returns Google's configuration for workload identity federation with a token in a file.
func federated(t *testing.T) string {
	return fmt.Sprintf(`{"type": "external_account", "audience": "pool", "subject_token_type": "jwt", `+
		`"token_url": "https://sts.example/token", "credential_source": {"file": %q}}`, writeFile(t, "subject"))
}

// useWorkloadIdentity gives the process the variables of a Pod with a workload identity in each cloud.
func useWorkloadIdentity(t *testing.T) {
	t.Setenv("GOOGLE_APPLICATION_CREDENTIALS", writeFile(t, federated(t)))
	t.Setenv("AZURE_FEDERATED_TOKEN_FILE", writeFile(t, "subject"))
	t.Setenv("AZURE_CLIENT_ID", "client")
	t.Setenv("AZURE_TENANT_ID", "contoso.example")
}

func TestTokens(t *testing.T) {
	useWorkloadIdentity(t)
	const google, microsoft = "oauth2.googleapis.com storage.googleapis.com",
		"account.blob.core.windows.net login.microsoftonline.com"
	for name, c := range map[string]struct {
		scheme string
		key    cloud.Key
		hosts  string
	}{
		"Google workload identity": {"gs", "", "storage.googleapis.com sts.example"},
		"Azure workload identity":  {"az", "", microsoft},
		"user":                     {"gs", `{"type": "authorized_user", "refresh_token": "r"}`, google},
		"service principal": {
			"az", `{"tenant_id": "contoso.example", "client_id": "c", "client_secret": "s"}`, microsoft,
		},
		"service account with the fields of other types": {"gs", serviceAccount(map[string]any{
			"token_url": "https://sts.example/token", "service_account_impersonation_url": "https://sts.example/token",
			"credential_source": map[string]string{"url": "https://sts.example/token"},
		}), google},
	} {
		t.Run(name, func(t *testing.T) {
			n := newInternet(t)
			store := open(t, n.config(c.scheme, c.key), "data")
			wantHead := func(want error) {
				t.Helper()
				err := gate{}.Do(t.Context(), "", func() error {
					_, err := store.Head(t.Context(), "k")
					return err
				})
				if !errors.Is(err, want) {
					t.Fatalf("error = %v, want %v", err, want)
				}
			}
			wantHead(objstore.ErrNotExist)
			wantHead(objstore.ErrNotExist)
			if n.issued.Load() != 1 || n.contacted() != c.hosts {
				t.Errorf("%d tokens from %q, want one from %q", n.issued.Load(), n.contacted(), c.hosts)
			}
			n.issued.Add(1) // revokes the token
			wantHead(objstore.ErrNotExist)

			n.refuse.Store(true)
			store = open(t, n.config(c.scheme, c.key), "data")
			wantHead(objstore.ErrCredentials)
		})
	}
}

func TestGoogleMetadataServer(t *testing.T) {
	n := newInternet(t)
	metadata := httptest.NewServer(n)
	defer metadata.Close()
	t.Setenv("GCE_METADATA_HOST", metadata.Listener.Addr().String())
	_, err := open(t, n.config("gs", ""), "data").Head(t.Context(), "k")
	if !errors.Is(err, objstore.ErrNotExist) || n.issued.Load() != 1 {
		t.Errorf("%v after %d tokens", err, n.issued.Load())
	}
}

// Credentials that name a file stay in their process, which passes on only a token.
func TestDelegate(t *testing.T) {
	useWorkloadIdentity(t)
	for scheme, provider := range providers {
		id, err := provider.Identify()
		if err != nil || id.Key != "" || id.Digest == "" {
			t.Errorf("%s: identity = %+v, %v, want a digest and no key", scheme, id, err)
		}
		n := newInternet(t)
		transport, err := cloud.NewTransport(n.Config)
		check(t, err)
		key, err := provider.Delegate(transport, nil)(t.Context())
		check(t, err)
		_, err = open(t, n.config(scheme, key), "data").Head(t.Context(), "k")
		if !errors.Is(err, objstore.ErrNotExist) || n.issued.Load() != 1 {
			t.Errorf("%s: with the delegated key: %v after %d tokens", scheme, err, n.issued.Load())
		}
	}
}

func TestAnonymousClientsSendNoCredentials(t *testing.T) {
	useWorkloadIdentity(t)
	t.Setenv("AZURE_STORAGE_SAS_TOKEN", "sig=node")
	for scheme := range providers {
		store := serve(t, scheme, "", func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Authorization") != "" || r.URL.Query().Has("sig") {
				t.Errorf("%s: the request has credentials", scheme)
			}
			storeError(w, http.StatusNotFound, "")
		})
		if _, err := store.Head(t.Context(), "k"); !errors.Is(err, objstore.ErrNotExist) {
			t.Errorf("%s: %v", scheme, err)
		}
	}
}

func TestUnsafeKeysAreRefused(t *testing.T) {
	transport, err := cloud.NewTransport(cloud.Config{})
	check(t, err)
	for scheme, keys := range map[string][]cloud.Key{
		"gs": {
			cloud.Key(federated(t)), "hunter2", "{}", "null", accountKey, `{"type": "access_token"}`,
			`{"type": "external_account", "credential_source": {"executable": {"command": "/bin/hunter2"}}}`,
			`{"type": "external_account_authorized_user", "refresh_token": "hunter2", "token_url": "http://10.0.0.1"}`,
			`{"type": "authorized_user", "refresh_token": "hunter2", "token_uri": "http://169.254.169.254/"}`,
			serviceAccount(map[string]any{"type": "impersonated_service_account"}),
			serviceAccount(map[string]any{"type": "gdch_service_account", "ca_cert_path": "/etc/shadow"}),
			serviceAccount(map[string]any{"token_uri": "https://oauth2.googleapis.com.example/token"}),
			serviceAccount(map[string]any{"universe_domain": "example.com"}),
			serviceAccount(map[string]any{"private_key": "hunter2"}),
			serviceAccount(map[string]any{"padding": strings.Repeat("x", cloud.MaxKeyBytes)}),
		},
		"az": {
			"hunter2", "{}", "null", tokenKey, `{"account_key": "hunter2"}`, `{"client_id": "of a managed identity"}`,
			`{"account_key": "c2VjcmV0", "sas": "sig=hunter2"}`, `{"account_key": "c2VjcmV0", "account": "../x"}`,
			`{"sas": "sig=hunter2&comp=metadata"}`, `{"sas": "sig=hunter2&versionid=1"}`, `{"sas": "sig=a&sig=hunter2"}`,
			`{"sas": "sig=hunter2&rsce=gzip"}`, `{"client_secret": "hunter2", "client_id": "c"}`,
			`{"client_secret": "hunter2", "client_id": "c", "tenant_id": ".."}`,
			`{"client_secret": "hunter2", "client_id": "c", "tenant_id": "a.b/../x"}`,
			`{"client_secret": "hunter2", "client_id": "c", "tenant_id": "a.b", "authority": "https://10.0.0.1"}`,
		},
	} {
		for _, key := range keys {
			cfg := cloud.Config{Scheme: scheme, Endpoint: "https://store.example", Key: key}
			_, connectErr := providers[scheme].Connect(cfg, transport, nil)
			for _, err := range []error{providers[scheme].CheckKey(key), connectErr} {
				if !errors.Is(err, objstore.ErrCredentials) || strings.Contains(fmt.Sprintf("%v %+v", err, cfg), "hunter2") {
					t.Errorf("%s: key %.90s: error = %v, want ErrCredentials without the secret", scheme, string(key), err)
				}
			}
		}
	}
}

// A key that a node accepts has no field that Google's library would take for a location.
func FuzzKeys(f *testing.F) {
	f.Add(tokenKey)
	f.Add(accountKey)
	f.Add(`{"type": "authorized_user", "refresh_token": "r", "TOKEN_URI": "http://10.0.0.1"}`)
	f.Add(`AccountName=abc;SharedAccessSignature=?sv=1&sig=a%2B`)
	f.Fuzz(func(t *testing.T, text string) {
		var k struct {
			Type     string
			TokenURI string `json:"token_uri"`
		}
		if providers["gs"].CheckKey(cloud.Key(text)) == nil {
			check(t, json.Unmarshal([]byte(text), &k))
			known := slices.Contains([]string{"service_account", "authorized_user", "access_token"}, k.Type)
			if !known || (k.TokenURI != "" && !strings.Contains(k.TokenURI, ".google")) {
				t.Errorf("accepted %+v", k)
			}
		}
		s, err := azure.ReadSettings(func(name string) string {
			return map[string]string{"AZURE_STORAGE_CONNECTION_STRING": text}[name]
		})
		if err == nil && s.Key != "" {
			check(t, providers["az"].CheckKey(s.Key))
		}
	})
}

func TestAzureSettings(t *testing.T) {
	const public = "https://abc.blob.core.windows.net "
	for variables, want := range map[string]string{
		"":                    " ",
		"STORAGE_ACCOUNT=abc": public,
		"STORAGE_ACCOUNT=abc STORAGE_KEY=YQ== STORAGE_SAS_TOKEN=sig=x": public + `{"account_key":"YQ==","account":"abc"}`,
		"STORAGE_ACCOUNT_NAME=abc STORAGE_SAS_TOKEN=?sig=x":            public + `{"sas":"sig=x"}`,
		"TENANT_ID=a-b CLIENT_ID=c CLIENT_SECRET=s":                    ` {"tenant_id":"a-b","client_id":"c","client_secret":"s"}`,
		"STORAGE_CONNECTION_STRING=AccountName=abc;AccountKey=YQ==;EndpointSuffix=core.chinacloudapi.cn": "https://" +
			`abc.blob.core.chinacloudapi.cn {"account_key":"YQ==","account":"abc"}`,
		"STORAGE_CONNECTION_STRING=BlobEndpoint=http://h/abc;SharedAccessSignature=sig=x;": `http://h/abc {"sas":"sig=x"}`,

		"STORAGE_ACCOUNT=evil.example/":                                 "error",
		"STORAGE_CONNECTION_STRING=UseDevelopmentStorage=true":          "error",
		"STORAGE_CONNECTION_STRING=AccountName=abc;EndpointSuffix=a@b/": "error",
		"CLIENT_SECRET=s": "error",
	} {
		env := make(map[string]string)
		for entry := range strings.FieldsSeq(variables) {
			name, value, _ := strings.Cut(entry, "=")
			env["AZURE_"+name] = value
		}
		s, err := azure.ReadSettings(func(name string) string { return env[name] })
		got := s.Endpoint + " " + string(s.Key)
		if err != nil {
			got = "error"
		}
		if got != want {
			t.Errorf("%s: got %s (%v), want %s", variables, got, err, want)
		}
	}
}
