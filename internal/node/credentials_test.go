package node

import (
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

func onlyList(op objstore.Op, _ string) bool { return op == objstore.OpList }

// SEMANTICS T5: A mount that uses the node's credentials never returns data that only a tenant's credentials may read,
// whatever the state and the settings of the other nodes.
func TestNodeCannotReadTenantData(t *testing.T) {
	t.Parallel()
	needMounts(t)
	public, private := map[string][]byte{"all/x": randomBytes(900<<10, 1)}, map[string][]byte{"alice/x": randomBytes(900<<10, 2)}
	files := maps.Clone(public)
	maps.Copy(files, private)
	w := newTenants(t, files, 2, func(i int, cfg *config.Config) { cfg.ShareWithTenants = i == 1 })
	w.SetUser("", objstoretest.User{Allow: func(op objstore.Op, name string) bool {
		return onlyList(op, name) || strings.HasPrefix(name, "all/")
	}})
	w.user("alice", nil)
	for i, n := range w.nodes {
		if err := readAll(w.mount(t, i, "alice", "s3://data/"), files); err != nil {
			t.Fatal(err)
		}
		dir := n.mountOn(t, "s3://data/")
		for _, sub := range []string{"all", "alice"} {
			if got, err := namesIn(filepath.Join(dir, sub)); err != nil || len(got) != 1 {
				t.Errorf("node %d: list %s = %q, %v", i, sub, got, err)
			}
		}
		w.Requests()
		if err := readAll(dir, public); err != nil {
			t.Errorf("node %d: %v", i, err)
		}
		// The private scope needs no authorization, and the shared scope no second download.
		unwanted := []objstore.Op{objstore.OpHead, objstore.OpGet}[i]
		for _, r := range w.Requests() {
			if r.Op == unwanted && r.Name == "all/x" {
				t.Errorf("node %d: unexpected request %+v", i, r)
			}
		}
		if err := readAll(dir, private); !errors.Is(err, syscall.EACCES) {
			t.Errorf("node %d: read the tenant's file: %v, want EACCES", i, err)
		}
	}
}

// SEMANTICS T1: A mount with its own credentials returns an object's data, cached or not, only if the origin has
// allowed those credentials to read that version. Permission to list the object is not sufficient. The approval lasts for
// `--auth-ttl` (default 60 s), after which `open` asks again.
func TestRevokedPermission(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := map[string][]byte{"small": randomBytes(100<<10, 1), "large": randomBytes(5<<20, 2)}
	w := newTenantsFor(t, files, 2, func(_ int, cfg *config.Config) {
		cfg.AuthTTL = config.Duration(time.Second)
	})
	w.user("alice", nil)
	w.user("bob", nil)
	dir, bobs := w.mount(t, 0, "alice", "s3://data/"), w.mount(t, 0, "bob", "s3://data/")
	if err := readAll(dir, map[string][]byte{"small": files["small"]}); err != nil {
		t.Fatal(err)
	}
	open, err := openFile(filepath.Join(dir, "small"))
	if err != nil {
		t.Fatal(err)
	}
	defer open.close()
	cold, err := openFile(filepath.Join(dir, "large"))
	if err != nil {
		t.Fatal(err)
	}
	defer cold.close()
	w.user("alice", onlyList)
	until(t, "an open is refused", func() bool {
		f, err := openFile(filepath.Join(dir, "small"))
		if err == nil {
			f.close()
		}
		if err != nil && !errors.Is(err, syscall.EACCES) {
			t.Fatal(err)
		}
		return err != nil
	})
	if got, err := open.readAll(); err != nil || string(got) != string(files["small"]) {
		t.Errorf("cached read of an open file: %d bytes, %v", len(got), err)
	}
	if _, err := unix.Pread(cold.fd, make([]byte, 1<<20), 3<<20); !errors.Is(err, syscall.EACCES) {
		t.Errorf("uncached read of an open file: %v, want EACCES", err)
	}
	// Other tenants are unaffected, and a restored permission takes effect.
	if err := readAll(bobs, files); err != nil {
		t.Errorf("bob: %v", err)
	}
	w.user("alice", nil)
	until(t, "the restored permission takes effect", func() bool { // denials are cached briefly
		err := readAll(dir, files)
		if err != nil && !errors.Is(err, syscall.EACCES) {
			t.Fatal(err)
		}
		return err == nil
	})
}

// If an owner cannot use a presigned URL, the tenant's node reads the origin itself.
func TestUnusablePresignedURLs(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := testFiles()
	for name, c := range map[string]struct {
		skew   time.Duration
		change func(int, *config.Config)
	}{
		"slow clocks":      {10 * time.Minute, nil},
		"another endpoint": {0, func(i int, cfg *config.Config) { cfg.Endpoint = "http://127.0.0.1:" + fmt.Sprint(i+1) }},
	} {
		t.Run(name, func(t *testing.T) {
			w := newTenants(t, files, 3, c.change)
			w.user("alice", nil)
			w.SetClockSkew(c.skew)
			dir := mountpoint(t)
			if _, err := w.nodes[0].Mount(t.Context(), mount.Request{URI: "s3://data/", Dir: dir,
				Options: map[string]string{"endpoint": w.url}, Credentials: keysOf("alice")}); err != nil {
				t.Fatal(err)
			}
			if err := readAll(dir, files); err != nil {
				t.Error(err)
			}
			refused, used := 0, 0
			for _, a := range w.Requests() {
				switch {
				case a.Presigned && a.Status == http.StatusForbidden:
					refused++
				case a.Presigned:
					used++
				}
			}
			if used > 0 || (refused > 0) != (c.skew > 0) {
				t.Errorf("%d presigned URLs were used, %d refused", used, refused)
			}
		})
	}
}

// Repeating a mount request replaces its credentials, including for open files.
func TestCredentialsAreReplaced(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := map[string][]byte{"x": randomBytes(5<<20, 1), "y": randomBytes(10<<10, 2)}
	w := newTenants(t, files, 1, nil)
	w.user("one", nil)
	w.user("two", nil)
	dir := w.mount(t, 0, "one", "s3://data/")
	open, err := openFile(filepath.Join(dir, "x"))
	if err != nil {
		t.Fatal(err)
	}
	defer open.close()
	if st, err := w.nodes[0].Status(t.Context()); err != nil || len(st.Mounts) != 1 || !strings.HasPrefix(st.Mounts[0].Identity, "keys-") {
		t.Errorf("status: %+v, %v", st.Mounts, err)
	}
	w.RemoveUser("one")
	req := mount.Request{URI: "s3://data/", Dir: dir, Credentials: keysOf("two")}
	if reply, err := w.nodes[0].Mount(t.Context(), req); err != nil || !reply.Existing {
		t.Fatalf("%+v, %v", reply, err)
	}
	if got, err := open.readAll(); err != nil || string(got) != string(files["x"]) {
		t.Errorf("an open file: %d bytes, %v", len(got), err)
	}
	if err := readAll(dir, files); err != nil {
		t.Error(err)
	}
	req.Credentials = auth.Credentials{}
	_, err = w.nodes[0].Mount(t.Context(), req)
	wantErrorLine(t, err, "different credential source")
	for _, c := range []struct {
		given   auth.Credentials
		options map[string]string
		want    string
	}{
		{auth.Credentials{AccessKey: "a"}, nil, "needs a secret key"},
		{auth.Credentials{AccessKey: "a", SecretKey: "b", WebIdentityToken: "c"}, nil, "both keys and"},
		{auth.Credentials{RoleARN: "r"}, nil, "no web identity token"},
		{keysOf("two"), map[string]string{"anonymous": "false", "profile": "p"}, "its options name others"},
	} {
		_, err := w.nodes[0].Mount(t.Context(), mount.Request{URI: "s3://data/", Dir: mountpoint(t), Credentials: c.given, Options: c.options})
		wantErrorLine(t, err, c.want)
	}
}

// sts exchanges genuine tokens for the keys of their subject.
type sts struct {
	mu     sync.Mutex
	tokens []string
}

func (s *sts) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_ = r.ParseForm()
	token := r.Form.Get("WebIdentityToken")
	s.mu.Lock()
	s.tokens = append(s.tokens, token)
	s.mu.Unlock()
	_, subject, genuine := strings.Cut(token, ".genuine-")
	if !genuine {
		w.WriteHeader(http.StatusBadRequest)
		_, _ = fmt.Fprint(w, "<ErrorResponse><Error><Code>InvalidIdentityToken</Code><Message>no</Message></Error></ErrorResponse>")
		return
	}
	_, _ = fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><AssumeRoleWithWebIdentityResult>
<Credentials><AccessKeyId>%s</AccessKeyId><SecretAccessKey>secret of %s</SecretAccessKey><SessionToken></SessionToken><Expiration>%s</Expiration></Credentials>
</AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`, subject, subject, time.Now().Add(time.Hour).UTC().Format(time.RFC3339))
}

// token returns a service account token. serial distinguishes tokens of one account.
func token(subject string, serial int, genuine bool) string {
	body := base64.RawURLEncoding.EncodeToString(fmt.Appendf(nil, `{"iss":"https://k8s","sub":%q,"jti":"%d"}`, subject, serial))
	if !genuine {
		return "e30." + body + ".forged"
	}
	return "e30." + body + ".genuine-" + subject
}

// All tokens of a service account map to one identity on every node.
func TestWebIdentities(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := map[string][]byte{"alice/x": randomBytes(700<<10, 1)}
	w := newTenants(t, files, 2, nil)
	w.user("alice", mayRead("alice/"))
	exchange := new(sts)
	front := httptest.NewServer(exchange)
	t.Cleanup(front.Close)
	given := func(serial int, genuine bool) auth.Credentials {
		return auth.Credentials{WebIdentityToken: token("alice", serial, genuine), RoleARN: "arn:role", STSEndpoint: front.URL}
	}
	var dirs []string
	for i, n := range w.nodes {
		dir := mountpoint(t)
		if _, err := n.Mount(t.Context(), mount.Request{URI: "s3://data/alice", Dir: dir, Credentials: given(i, true)}); err != nil {
			t.Fatal(err)
		}
		dirs = append(dirs, dir)
		if err := readAll(dir, map[string][]byte{"x": files["alice/x"]}); err != nil {
			t.Fatal(err)
		}
	}
	heads := 0
	for _, a := range w.Requests() {
		if a.Op == objstore.OpHead && a.Name == "alice/x" {
			heads++
		}
	}
	if heads != 1 {
		t.Errorf("%d HEADs for one service account, want 1", heads)
	}
	// A forged token is rejected and does not disturb the existing mount.
	for _, dir := range []string{mountpoint(t), dirs[0]} {
		_, err := w.nodes[0].Mount(t.Context(), mount.Request{URI: "s3://data/alice", Dir: dir, Credentials: given(9, false)})
		if !errors.Is(err, objstore.ErrCredentials) || strings.Contains(fmt.Sprint(err), "forged") {
			t.Errorf("a forged token: %v", err)
		}
	}
	before := len(exchange.tokens)
	for range 3 { // the kubelet republishes periodically
		if _, err := w.nodes[0].Mount(t.Context(), mount.Request{URI: "s3://data/alice", Dir: dirs[0], Credentials: given(0, true)}); err != nil {
			t.Error(err)
		}
	}
	if n := len(exchange.tokens) - before; n != 0 {
		t.Errorf("%d STS requests for a verified token, want 0", n)
	}
	if err := readAll(dirs[0], map[string][]byte{"x": files["alice/x"]}); err != nil {
		t.Error(err)
	}
}

// The credential options of a mount replace those of the node.
func TestMountCredentialOptions(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := map[string][]byte{"public/x": randomBytes(100<<10, 1), "node/x": randomBytes(100<<10, 2), "alice/x": randomBytes(100<<10, 3)}
	paths := map[string]string{}
	for _, user := range []string{"node", "alice"} {
		paths[user] = filepath.Join(t.TempDir(), user)
		text := fmt.Sprintf("[default]\naws_access_key_id = %s\naws_secret_access_key = secret of %s\n[other]\naws_access_key_id = alice\naws_secret_access_key = secret of alice\n", user, user)
		if err := os.WriteFile(paths[user], []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	w := newTenants(t, files, 2, func(_ int, cfg *config.Config) {
		cfg.Anonymous, cfg.CredentialsFile = false, paths["node"]
	})
	w.user("node", mayRead("node/"))
	w.user("alice", mayRead("alice/"))
	w.SetUser("", objstoretest.User{Allow: mayRead("public/")})
	for _, c := range []struct {
		options map[string]string
		may     string
	}{
		{nil, "node"},
		{map[string]string{"anonymous": "true"}, "public"},
		{map[string]string{"credentialsFile": paths["alice"]}, "alice"},
		{map[string]string{"profile": "other"}, "alice"},
		{map[string]string{"credentialsFile": paths["node"]}, "node"},
	} {
		for _, prefix := range []string{"node", "public", "alice"} {
			for _, n := range w.nodes {
				dir := mountpoint(t)
				_, err := n.Mount(t.Context(), mount.Request{URI: "s3://data/" + prefix, Dir: dir, Options: c.options})
				if prefix != c.may {
					if !errors.Is(err, objstore.ErrPermission) {
						t.Errorf("%v mounts %s: %v", c.options, prefix, err)
					}
					continue
				}
				if err == nil {
					err = readAll(dir, map[string][]byte{"x": files[prefix+"/x"]})
				}
				if err != nil {
					t.Errorf("%v, %s: %v", c.options, prefix, err)
				}
			}
		}
	}
}
