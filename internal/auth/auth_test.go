package auth

import (
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/origin"
)

// A fixture is an authorizer in front of an origin with one key. The key's current ETag is "new",
// and version "1" has the ETag "old".
type fixture struct {
	*Authorizer
	*objstoretest.Guard
}

func newFixture(t *testing.T) fixture {
	guard := objstoretest.NewGuard("data", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", map[string]string{"": `"new"`, "1": `"old"`}[r.FormValue("versionId")])
		http.ServeContent(w, r, "", time.Unix(1e9, 0), strings.NewReader("data"))
	}))
	server := httptest.NewServer(guard)
	t.Cleanup(server.Close)
	cfg := config.Default()
	cfg.Endpoint, cfg.TrustETags, cfg.AuthTTL = server.URL, true, config.Duration(time.Hour)
	pool, err := origin.New(PoolConfig(cfg, nil))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	return fixture{New(cfg, pool, slog.New(slog.DiscardHandler)), guard}
}

func (f fixture) principal(t *testing.T, options map[string]string, creds Credentials) *Principal {
	t.Helper()
	cfg, err := Options(f.node, options)
	if err != nil {
		t.Fatal(err)
	}
	b, _, _ := Locate(cfg, config.URI{Bucket: "data"})
	p, err := f.Authenticate(t.Context(), cfg, creds, b)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p
}

func keys(user string) Credentials {
	return Credentials{AccessKey: user, SecretKey: "s"}
}

func TestIdentitiesAreDistinct(t *testing.T) {
	f := newFixture(t)
	tenants := []*Principal{
		f.principal(t, nil, keys("alice")),
		f.principal(t, nil, Credentials{AccessKey: "alice", SecretKey: "guess"}),
		f.principal(t, nil, Credentials{AccessKey: "alic", SecretKey: "es"}),
		f.principal(t, map[string]string{"region": "other"}, keys("alice")),
		f.principal(t, map[string]string{"anonymous": "true", "region": "other"}, Credentials{}),
		f.principal(t, map[string]string{"anonymous": "true"}, Credentials{}),
	}
	if f.principal(t, nil, keys("alice")).Identity() != tenants[0].Identity() {
		t.Error("equal credentials have different identities")
	}
	f.SetSecret([]byte("another cluster"))
	seen := make(map[chunk.Identity]bool)
	for i, p := range append(tenants, f.principal(t, nil, keys("alice"))) {
		if id := p.Identity(); seen[id] || !id.Valid() || p.AuthTTL() == 0 || !p.Bucket().IsShared() {
			t.Errorf("tenant %d: identity %q, AuthTTL %v, bucket %v", i, id, p.AuthTTL(), p.Bucket())
		}
		seen[p.Identity()] = true
	}
	if p := f.principal(t, nil, Credentials{}); !p.IsNode() || p.AuthTTL() != 0 || p.Bucket().IsShared() {
		t.Error("tenants changed the node's principal")
	}
}

func TestNodeCredentialsWithOtherOptions(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "node")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "s")
	f := newFixture(t)
	for key, value := range map[string]string{"requesterPays": "true", "addressing": "path"} {
		p := f.principal(t, map[string]string{key: value}, Credentials{})
		if p.IsNode() || !p.Bucket().IsShared() || p.cfg.Credentials.AccessKey != "node" ||
			p.cfg.RequesterPays != (key == "requesterPays") {
			t.Errorf("%s: identity %q, bucket %v", key, p.Identity(), p.Bucket())
		}
	}
}

func TestTenantCannotReplaceNodeCAOrProxy(t *testing.T) {
	f := newFixture(t)
	for name, change := range map[string]func(*config.Config){
		"CA file": func(cfg *config.Config) { cfg.CAFile = "/tenant.pem" },
		"proxy":   func(cfg *config.Config) { cfg.Proxy = "http://tenant" },
	} {
		cfg := f.node
		change(&cfg)
		b, _, _ := Locate(cfg, config.URI{Bucket: "data"})
		if _, err := f.Authenticate(t.Context(), cfg, keys("alice"), b); err == nil {
			t.Errorf("a tenant has set the %s", name)
		}
	}
}

func TestRequestProfile(t *testing.T) {
	f, file := newFixture(t), filepath.Join(t.TempDir(), "credentials")
	write := func(user string) {
		text := "[default]\nendpoint_url = http://profile\naws_secret_access_key = s\naws_access_key_id = " + user
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("alice")
	p := f.principal(t, map[string]string{"credentialsFile": file}, Credentials{})
	if got := objstore.Endpoint(p.Bucket().Origin); got != "http://profile" {
		t.Errorf("endpoint = %q, want that of the profile", got)
	}
	bob := f.principal(t, nil, keys("bob")).Identity()
	write("bob")
	if p.Identity() != bob {
		t.Error("the identity did not follow the rotated file")
	}
	write("")
	if p.Identity() != bob {
		t.Error("an incomplete file changed the identity")
	}
}

func TestInheritedCAFileWithHTTPEndpoint(t *testing.T) {
	node := config.Default()
	node.Endpoint, node.CAFile = "http://origin", "/bundle.pem"
	if cfg, err := Options(node, nil); err != nil || cfg.CAFile != node.CAFile {
		t.Errorf("Options: CA file %q, %v", cfg.CAFile, err)
	}
}

func TestAuthorizeVersion(t *testing.T) {
	f := newFixture(t)
	f.SetUser("alice", objstoretest.User{Secret: "s"})
	f.SetUser("bob", objstoretest.User{Secret: "s", Allow: func(op objstore.Op, _ string) bool { return op == objstore.OpHead }})
	for _, c := range []struct {
		user, etag, id string
		want           error
		wantGets       int
	}{
		{"alice", "new", "2", nil, 0},
		{"alice", "old", "1", nil, 1},
		{"alice", "old", "1", nil, 0}, // cached
		{"bob", "old", "1", objstore.ErrPermission, 1},
		{"alice", "forged", "1", objstore.ErrChanged, 1},
		{"alice", "forged", "", objstore.ErrChanged, 1},
	} {
		info := objstore.Info{Key: "k", Size: 4, ETag: chunk.Version{ETag: c.etag, ID: c.id}.String()}
		_, err := f.principal(t, nil, keys(c.user)).AuthorizeVersion(t.Context(), f.pool.Metadata(), info, objstore.Query{})
		gets := slices.DeleteFunc(f.Requests(), func(r objstoretest.Request) bool { return r.Op != objstore.OpGet })
		if !errors.Is(err, c.want) || len(gets) != c.wantGets {
			t.Errorf("%+v: %v after %d GETs", c, err, len(gets))
		}
	}
}

func TestAuthorizeVersionRejectsFalseSize(t *testing.T) {
	f := newFixture(t)
	f.SetUser("alice", objstoretest.User{Secret: "s"})
	p := f.principal(t, nil, keys("alice"))
	for size, want := range map[int64]error{3: objstore.ErrChanged, 4: nil, 5: objstore.ErrChanged} {
		for _, tag := range []string{"new", chunk.Version{ETag: "old", ID: "1"}.String()} {
			info := objstore.Info{Key: "k", Size: size, ETag: tag}
			if _, err := p.AuthorizeVersion(t.Context(), f.pool.Metadata(), info, objstore.Query{}); !errors.Is(err, want) {
				t.Errorf("%+v: error = %v, want %v", info, err, want)
			}
		}
	}
}

func TestNodeIdentityInSeveralRegions(t *testing.T) {
	f := newFixture(t)
	for _, endpoint := range []string{f.node.Endpoint, "http://other"} {
		for _, region := range []string{"eu-west-1", "us-west-2"} {
			if p := f.principal(t, map[string]string{"endpoint": endpoint, "region": region}, Credentials{}); !p.IsNode() {
				t.Errorf("%s in %s: identity %q, want the node's", endpoint, region, p.Identity())
			}
		}
	}
}

func TestRegionCannotChangePartition(t *testing.T) {
	f := newFixture(t)
	const china = "https://s3.cn-north-1.amazonaws.com.cn"
	for _, tt := range []struct {
		nodeRegion, endpoint, region string
		allowed                      bool
	}{
		{"", "", "eu-west-1", true},
		{"cn-north-1", "", "cn-northwest-1", true},
		{"", china, "cn-north-1", true},
		{"", "https://oss.example", "cn-beijing", true},
		{"", "", "cn-north-1", false},
		{"us-gov-west-1", "", "us-east-1", false},
		{"", china, "us-east-1", false},
	} {
		f.node.Endpoint, f.node.Region = "", tt.nodeRegion
		cfg := f.node
		cfg.Endpoint, cfg.Region = tt.endpoint, tt.region
		b, _, _ := Locate(cfg, config.URI{Bucket: "data"})
		if _, err := f.Authenticate(t.Context(), cfg, keys("alice"), b); (err == nil) != tt.allowed {
			t.Errorf("%+v: error = %v", tt, err)
		}
	}
}

func TestCustomTrustHasItsOwnScope(t *testing.T) {
	f := newFixture(t)
	const endpoint = "https://other"
	victim := f.principal(t, map[string]string{"endpoint": endpoint}, keys("alice")).Bucket()
	seen := map[objstore.Bucket]bool{victim: true}
	for _, option := range [][2]string{{"caFile", "/a.pem"}, {"caFile", "/b.pem"}, {"proxy", "http://proxy"}} {
		options := map[string]string{"endpoint": endpoint, option[0]: option[1]}
		p := f.principal(t, options, keys("mallory"))
		b := p.Bucket()
		if seen[b] || p.AuthTTL() == 0 || f.principal(t, options, keys("bob")).Bucket() != b {
			t.Errorf("%v: bucket %v, AuthTTL %v; want one authorized scope per setting", option, b, p.AuthTTL())
		}
		seen[b] = true
		if _, err := f.pool.Open(t.Context(), victim, p.Access()); !errors.Is(err, objstore.ErrCredentials) {
			t.Errorf("%v: Open in the default scope: %v, want ErrCredentials", option, err)
		}
		if !victim.SameName(b) {
			t.Errorf("%v: a refresh would miss %v", option, b)
		}
	}
}

func TestAuthorizationOfOldVersionExpires(t *testing.T) {
	f := newFixture(t)
	f.SetUser("alice", objstoretest.User{Secret: "s"})
	p := f.principal(t, nil, keys("alice"))
	info := objstore.Info{Key: "k", Size: 4, ETag: chunk.Version{ETag: "old", ID: "1"}.String()}
	if _, err := p.AuthorizeVersion(t.Context(), f.pool.Metadata(), info, objstore.Query{}); err != nil {
		t.Fatal(err)
	}
	f.SetUser("alice", objstoretest.User{Secret: "s", Allow: func(objstore.Op, string) bool { return false }})
	f.versions.Add(f.versions.Keys()[0], time.Now().Add(-p.AuthTTL()))
	if _, err := p.AuthorizeVersion(t.Context(), f.pool.Metadata(), info, objstore.Query{}); !errors.Is(err, objstore.ErrPermission) {
		t.Errorf("error = %v, want ErrPermission", err)
	}
	if f.versions.Len() > 0 {
		t.Error("the refused authorization remains available for an outage")
	}
}

func TestVerificationOfTokenExpires(t *testing.T) {
	var revoked atomic.Bool
	sts := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if revoked.Load() {
			w.WriteHeader(http.StatusForbidden)
			fmt.Fprint(w, `<ErrorResponse><Error><Code>InvalidIdentityToken</Code></Error></ErrorResponse>`)
			return
		}
		fmt.Fprint(w, `<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
			<AccessKeyId>a</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>
			<Expiration>2200-01-01T00:00:00Z</Expiration>
			</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`)
	}))
	defer sts.Close()
	f := newFixture(t)
	creds := Credentials{WebIdentityToken: "token", RoleARN: "role", STSEndpoint: sts.URL}
	b := f.principal(t, nil, creds).Bucket()
	revoked.Store(true)
	f.principal(t, nil, creds) // the verification is still recent
	f.verified.Add(f.verified.Keys()[0], time.Now().Add(-verifiedTokenTTL))
	if _, err := f.Authenticate(t.Context(), f.node, creds, b); !errors.Is(err, objstore.ErrCredentials) {
		t.Errorf("error = %v, want ErrCredentials", err)
	}
}

// The node's scope requires no authorization, so only the node's credentials may fill it.
func TestNodeAndTenantDoNotAdoptEachOther(t *testing.T) {
	f := newFixture(t)
	node := f.principal(t, nil, Credentials{})
	tenant := f.principal(t, nil, keys("alice"))
	node.Adopt(f.principal(t, nil, keys("bob")))
	tenant.Adopt(f.principal(t, nil, Credentials{}))
	if !node.IsNode() || tenant.IsNode() {
		t.Errorf("the node is now %q and the tenant %q", node.Identity(), tenant.Identity())
	}
}

func TestAuthorizationOfOldVersionIsCanceled(t *testing.T) {
	info := objstore.Info{Key: "k", Size: 4, ETag: chunk.Version{ETag: "old", ID: "1"}.String()}
	for name, cancel := range map[string]func(fixture, *Principal){
		"refresh":      func(f fixture, p *Principal) { f.ForgetVersions(p.Bucket()) },
		"refused read": func(f fixture, p *Principal) { f.ForgetVersion(p.Identity(), p.Bucket().Object(info)) },
		"deleted key": func(f fixture, p *Principal) {
			f.RemoveUser("alice")
			_, _ = p.AuthorizeVersion(t.Context(), f.pool.Metadata(), info, objstore.Query{Direct: true})
		},
	} {
		f := newFixture(t)
		f.SetUser("alice", objstoretest.User{Secret: "s"})
		p := f.principal(t, nil, keys("alice"))
		if _, err := p.AuthorizeVersion(t.Context(), f.pool.Metadata(), info, objstore.Query{}); err != nil || f.versions.Len() != 1 {
			t.Fatal(err)
		}
		cancel(f, p)
		if f.versions.Len() > 0 {
			t.Errorf("%s: the authorization remains available for an outage", name)
		}
	}
}
