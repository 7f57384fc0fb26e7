package hf

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/hf/hftest"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

func newStore(t *testing.T, cfg Config, bucket string) *Store {
	t.Helper()
	c, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	s, err := c.Store(bucket)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// The suite modifies its origin, so the store moves to each new commit.
func TestConformance(t *testing.T) {
	for _, cfg := range []hftest.Config{{Repo: "org/model"}, {Repo: "datasets/org/gated", Token: "secret", PageSize: 7}} {
		t.Run(cfg.Repo, func(t *testing.T) {
			objstoretest.TestStore(t, func(t *testing.T) objstoretest.Target {
				hub := hftest.New(t, cfg)
				s := newStore(t, Config{Endpoint: hub.URL, Token: cfg.Token}, objstore.AtCommit(cfg.Repo, hub.Commit(nil)))
				commit := func(key string, data []byte) error {
					s.revision = hub.Commit(map[string][]byte{key: data})
					return nil
				}
				return objstoretest.Target{
					Store:       s,
					Put:         func(key string, data []byte) error { return commit(key, append([]byte{}, data...)) },
					Delete:      func(key string) error { return commit(key, nil) },
					SupportsKey: func(key string) bool { return fs.ValidPath(key) && key != "." && key != "a" },
					NoModTime:   true,
				}
			})
		})
	}
}

func TestDownloadURLIsReusedUntilItExpires(t *testing.T) {
	hub, data := hftest.New(t, hftest.Config{Repo: "org/model"}), objstoretest.Bytes(1, 5000)
	s := newStore(t, Config{Endpoint: hub.URL}, objstore.AtCommit("org/model", hub.Commit(map[string][]byte{"f": data})))
	hub.Commit(map[string][]byte{"f": nil}) // the resolved commit is unaffected
	info, err := s.Head(t.Context(), "f")
	if err != nil {
		t.Fatal(err)
	}
	for off := range int64(6) {
		hub.URLSerial.Store(off / 3)
		body, err := s.Get(t.Context(), "f", info.ETag, off, 100)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(body); errors.Join(err, body.Close()) != nil || !bytes.Equal(got, data[off:off+100]) {
			t.Errorf("offset %d: wrong data, %v", off, err)
		}
	}
	if n := hub.Resolves.Load(); n != 2 {
		t.Errorf("%d requests to the Hub, want 2", n)
	}
}

func TestResolveErrors(t *testing.T) {
	hub := hftest.New(t, hftest.Config{Repo: "org/gated", Token: "secret"})
	for _, c := range []struct {
		bucket, token string
		class         error
		message       string
	}{
		{"org/gated", "secret", nil, ""},
		{"org/gated", "", objstore.ErrCredentials, "gated"},
		{"org/gated", "other", objstore.ErrPermission, "gated"},
		{"org/gated@v2", "secret", objstore.ErrNoBucket, "no such branch"},
		{"org/missing", "", objstore.ErrCredentials, "does not exist"},
	} {
		_, err := newStore(t, Config{Endpoint: hub.URL, Token: c.token}, c.bucket).Head(t.Context(), objstore.CommitKey)
		if !errors.Is(err, c.class) || !strings.Contains(fmt.Sprint(err), c.message) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// Some mirrors report a missing revision like a proxy that has no route.
func TestBareNotFound(t *testing.T) {
	mirror := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/api/models/org/model/revision/main" {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		fmt.Fprintf(w, `{"sha": "%040d"}`, 1)
	}))
	defer mirror.Close()
	for bucket, want := range map[string]error{
		"org/model@v2": errNoRevision, "org/other@v2": errUnknownPath, fmt.Sprintf("org/model@%040d", 2): errUnknownPath,
	} {
		if _, err := newStore(t, Config{Endpoint: mirror.URL}, bucket).Head(t.Context(), objstore.CommitKey); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", bucket, err, want)
		}
	}
}

// Another server must not be able to direct an authenticated request back to the Hub.
func TestTokenIsNotRestoredAfterRedirect(t *testing.T) {
	var other *httptest.Server
	hub := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got, want := r.Header.Get("Authorization") != "", r.URL.Path != "/back"; got != want {
			t.Errorf("%s: token sent = %v, want %v", r.URL.Path, got, want)
		}
		http.Redirect(w, r, other.URL, http.StatusFound)
	}))
	defer hub.Close()
	other = httptest.NewServer(http.RedirectHandler(hub.URL+"/back", http.StatusFound))
	defer other.Close()
	_, err := newStore(t, Config{Endpoint: hub.URL, Token: "secret"}, "org/model").Head(t.Context(), objstore.CommitKey)
	if !errors.Is(err, objstore.ErrInvalid) {
		t.Errorf("redirect loop: %v, want ErrInvalid", err)
	}
}

func TestUserAgentMarksTestDownloads(t *testing.T) {
	hub := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(r.UserAgent(), " (test)") {
			t.Errorf("user agent = %q", r.UserAgent())
		}
		http.NotFound(w, r)
	}))
	defer hub.Close()
	store := newStore(t, Config{Endpoint: hub.URL}, "org/model")
	if _, err := store.Head(objstore.AsTestDownload(t.Context()), objstore.CommitKey); err == nil {
		t.Error("Head found a repository that does not exist")
	}
}

func TestSplit(t *testing.T) {
	for name, want := range map[string]string{
		"o/m": "o/m ", "o/m@v1.0/a/b": "o/m@v1.0 a/b", "datasets/o/d@refs%2Fpr%2F1/": "datasets/o/d@refs%2Fpr%2F1 ",
		"datasets/o/d/a@b": "datasets/o/d a@b", "gpt2": " ", "datasets/o": " ", "o/../x": " ", "o/m@": " ", "o/m?x": " ",
		"o/m@a%2F..": " ", "o/m@%2E": " ", "o/m@a%00": " ", "buckets/o/b": " ", "models/datasets/d": " ",
		"models/o/m/f": "o/m f", "spaces/o/s@a1b2c3d": "spaces/o/s@a1b2c3d ", "kernels/o/k": "kernels/o/k ",
		"o/m@refs/pr/12/f": "o/m@refs%2Fpr%2F12 f", "o/m@refs/convert/parquet-v2/d/f": "o/m@refs%2Fconvert%2Fparquet-v2 d/f",
		"o/m@refs/other/f": "o/m@refs other/f", "o/m@a%2fb": "o/m@a%2Fb ", "o/m@v1#é": "o/m@v1%23%C3%A9 ",
		"o/m@-x=1+2": "o/m@-x=1+2 ", "o/m@50%": "o/m@50%25 ",
	} {
		if bucket, key, ok := Split(name); bucket+" "+key != want || ok != (want != " ") {
			t.Errorf("Split(%q) = %q, %q, %v", name, bucket, key, ok)
		}
	}
}

func FuzzTreePage(f *testing.F) {
	f.Add("file", "a/b", strings.Repeat("a", 40), `<http://h/?cursor=1>; rel="next"`)
	f.Add("directory", "../a", "", "")
	f.Add("file", "a", `a"b`, "")
	f.Fuzz(func(t *testing.T, kind, name, oid, link string) {
		page, err := newTreePage([]treeEntry{{Type: kind, Path: name, OID: oid}}, link)
		if err != nil {
			return
		}
		for _, e := range page.entries {
			if strings.Contains("/"+e.Key+"/", "/../") || chunk.ParseVersion(e.ETag).ETag != e.ETag {
				t.Errorf("invalid entry %+v", e)
			}
		}
	})
}
