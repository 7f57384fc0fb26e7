package cloud_test

import (
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/writer"
)

var keys = map[string]cloud.Key{"gs": tokenKey, "az": accountKey}

// storeError sends an error as either service would.
func storeError(w http.ResponseWriter, status int, code string) {
	w.Header().Set("X-Ms-Request-Id", "1")
	w.Header().Set("X-Ms-Error-Code", code)
	w.WriteHeader(status)
	fmt.Fprintf(w, `{"error": {"code": %d, "errors": [{"reason": %q}]}}`, status, code)
}

func get(t *testing.T, s objstore.Store, key, version string, off, n int64) (string, error) {
	body, err := s.Get(t.Context(), key, version, off, n)
	if err != nil {
		return "", err
	}
	defer body.Close()
	data, err := io.ReadAll(body)
	return string(data), err
}

func TestErrorClasses(t *testing.T) {
	for _, c := range []struct {
		schemes   string
		status    int
		code      string // "proxy" for a response from another server
		anonymous bool
		want      string // the classes of Head, Get and List, or one for all
	}{
		{"gs az", 404, "", false, "not_exist changed no_bucket"},
		{"az", 404, "ContainerNotFound", false, "no_bucket"},
		{"gs az", 401, "", false, "credentials"},
		{"gs az", 401, "", true, "permission"},
		{"az", 409, "PublicAccessNotPermitted", true, "permission"},
		{"gs az", 403, "", false, "permission"},
		{"az", 403, "AuthenticationFailed", false, "credentials"},
		{"gs", 403, "rateLimitExceeded", false, "throttled"},
		{"gs az", 412, "", false, "changed"},
		{"az", 409, "BlobArchived", false, "invalid"},
		{"gs az", 400, "", false, "invalid"},
		{"gs az", 429, "", false, "throttled"},
		{"gs az", 503, "", false, "throttled"},
		{"gs az", 500, "", false, "transient"},
		{"gs az", 302, "proxy", false, "invalid"},
		{"gs az", 403, "proxy", false, "transient"},
		{"gs az", 404, "proxy", false, "transient"},
		{"gs az", 200, "proxy", false, "transient"},
	} {
		for scheme := range strings.FieldsSeq(c.schemes) {
			var requests atomic.Int32
			key := map[bool]cloud.Key{false: keys[scheme]}[c.anonymous]
			s := serve(t, scheme, key, func(w http.ResponseWriter, _ *http.Request) {
				requests.Add(1)
				if c.code == "proxy" {
					w.Header().Set("Location", "/elsewhere")
					http.Error(w, "<html></html>", c.status)
				} else {
					storeError(w, c.status, c.code)
				}
			})
			_, headErr := s.Head(t.Context(), "k")
			if n := requests.Load(); n != 1 {
				t.Errorf("%s %+v: %d requests for one call", scheme, c, n)
			}
			_, getErr := get(t, s, "k", "7", 0, 1)
			_, listErr := s.List(t.Context(), objstore.ListRequest{})
			got := fmt.Sprint(objstore.ClassOf(headErr), objstore.ClassOf(getErr), objstore.ClassOf(listErr))
			if got != c.want && got != c.want+" "+c.want+" "+c.want {
				t.Errorf("%s %+v: got %s: %v", scheme, c, got, errors.Join(headErr, getErr, listErr))
			}
		}
	}
}

// serveVersion7 sends version 7 of an object, whichever the request names.
func serveVersion7(w http.ResponseWriter, r *http.Request) {
	r.Header = http.Header{"Range": {r.Header.Get("Range") + r.Header.Get("X-Ms-Range")}}
	w.Header().Set("ETag", `"7"`)
	w.Header().Set("X-Goog-Generation", "7")
	w.Header().Set("X-Goog-Stored-Content-Length", "10")
	w.Header().Set("X-Ms-Blob-Type", "BlockBlob")
	http.ServeContent(w, r, "", time.Unix(1e9, 0), strings.NewReader("0123456789"))
}

func TestReadsArePinned(t *testing.T) {
	for scheme, key := range keys {
		s := serve(t, scheme, key, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Get("ifGenerationMatch")+r.Header.Get("If-Match") == "" {
				t.Errorf("%s: the request names no version", scheme)
			}
			serveVersion7(w, r)
		})
		if got, err := get(t, s, "k", "7", 2, 3); got != "234" || err != nil {
			t.Errorf("%s: got %q, %v", scheme, got, err)
		}
		// Each spelling of a version in a forged manifest would be cached separately.
		for _, version := range []string{"8", "07", "+7", `7"1`, `7""id`, "*", "7\n"} {
			if _, err := get(t, s, "k", version, 2, 3); !errors.Is(err, objstore.ErrChanged) {
				t.Errorf("%s: version %q: %v, want ErrChanged", scheme, version, err)
			}
		}
		if _, err := s.Get(objstore.WithSize(t.Context(), 11), "k", "7", 2, 3); !errors.Is(err, objstore.ErrChanged) {
			t.Errorf("%s: wrong size: %v, want ErrChanged", scheme, err)
		}
	}
}

func TestGzipIsReadAsStored(t *testing.T) {
	for proxyDecodes, want := range map[bool]error{false: nil, true: objstore.ErrInvalid} {
		s := serve(t, "gs", tokenKey, func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("X-Goog-Stored-Content-Encoding", "gzip")
			if r.Header.Get("Accept-Encoding") == "gzip" && !proxyDecodes {
				w.Header().Set("Content-Encoding", "gzip")
			}
			serveVersion7(w, r)
		})
		if got, err := get(t, s, "k", "7", 2, 3); !errors.Is(err, want) || (err == nil && got != "234") {
			t.Errorf("got %q, %v, want error %v", got, err, want)
		}
	}
}

func TestAzureNamesCannotLeaveTheirPrefix(t *testing.T) {
	s := serve(t, "az", accountKey, func(_ http.ResponseWriter, r *http.Request) { t.Errorf("sent %s", r.URL) })
	for _, key := range []string{`mine/..\theirs`, "mine/../theirs", "mine/..", "mine./x", "/x", "mine/\xff"} {
		_, headErr := s.Head(t.Context(), key)
		_, getErr := get(t, s, key, "7", 0, 1)
		deleteErr := newWriter(s).Delete(t.Context(), key, "", objstore.AnyObject)
		if !errors.Is(headErr, objstore.ErrNotExist) || !errors.Is(getErr, objstore.ErrInvalid) ||
			!errors.Is(deleteErr, objstore.ErrInvalid) {
			t.Errorf("%q: %v", key, errors.Join(headErr, getErr, deleteErr))
		}
	}
}

func TestAzureFoldersAreNotFiles(t *testing.T) {
	const entry = `<Blob><Name>%s</Name><Properties><Etag>7</Etag><Content-Length>0</Content-Length></Properties>` +
		`<Metadata>%s</Metadata></Blob>`
	listing := fmt.Sprintf(entry+entry, "dir", "<hdi_isfolder>true</hdi_isfolder>", "dir/empty", "")
	s := serve(t, "az", accountKey, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodHead:
			w.Header().Set("X-Ms-Meta-Hdi_isfolder", "true")
			w.Header().Set("X-Ms-Blob-Type", "BlockBlob")
			w.Header().Set("Content-Length", "0")
			w.Header().Set("ETag", `"7"`)
		case r.URL.Query().Has("prefix"):
			fmt.Fprint(w, `<EnumerationResults><Blobs><Blob><Name Encoded="true"/></Blob></Blobs></EnumerationResults>`)
		default:
			fmt.Fprintf(w, "<EnumerationResults><Blobs>%s</Blobs></EnumerationResults>", listing)
		}
	})
	if _, err := s.Head(t.Context(), "dir"); !errors.Is(err, objstore.ErrNotExist) {
		t.Errorf("head: %v", err)
	}
	page, err := s.List(t.Context(), objstore.ListRequest{})
	if err != nil || len(page.Objects) != 1 || page.Objects[0].Key != "dir/empty" {
		t.Errorf("list: %+v, %v", page, err)
	}
	if page, _ := s.List(t.Context(), objstore.ListRequest{Prefix: "hostile"}); len(page.Objects) > 0 {
		t.Errorf("malformed listing: %+v", page)
	}
}

func TestPresignedURLs(t *testing.T) {
	for scheme, key := range map[string]cloud.Key{"gs": serviceAccount(nil), "az": accountKey} {
		var expired atomic.Bool
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if expired.Load() || (scheme == "gs" && !hasGoogleSignature(r)) || (scheme == "az" && !hasBlobSAS(r)) {
				storeError(w, http.StatusForbidden, "")
				return
			}
			serveVersion7(w, r)
		}))
		defer server.Close()
		tenant := open(t, cloud.Config{Scheme: scheme, Endpoint: server.URL, Key: key}, "data")
		owner := open(t, cloud.Config{Scheme: scheme, Endpoint: server.URL, Anonymous: true}, "data")
		holder := func(signed string) objstore.Store { return owner.WithPresignedURL(chunk.NewPresignedURL(signed)) }
		const name = "dir/a b+c?é"
		signed, err := tenant.Presign(t.Context(), name, "7", time.Minute)
		check(t, err)
		if got, err := get(t, holder(signed), name, "7", 2, 3); got != "234" || err != nil {
			t.Errorf("%s: get: %q, %v", scheme, got, err)
		}
		signedHead, err := tenant.PresignHead(t.Context(), name, time.Minute)
		check(t, err)
		want := objstore.Info{Key: name, Size: 10, ETag: "7", ModTime: time.Unix(1e9, 0).UTC()}
		want.WriteID = writer.WriteID("")
		if info, err := holder(signedHead).Head(t.Context(), name); info != want || err != nil {
			t.Errorf("%s: head: %+v, %v", scheme, info, err)
		}
		wantUnusable := func(signed string) {
			if _, err := get(t, holder(signed), name, "7", 2, 3); !errors.Is(err, objstore.ErrCredentials) {
				t.Errorf("%s: %s: %v, want ErrCredentials", scheme, signed, err)
			}
		}
		wantUnusable(strings.Replace(signed, "127.0.0.1", "localhost", 1))
		wantUnusable(strings.Replace(signed, "/data/", "/other/", 1))
		wantUnusable(strings.Replace(signed, "/dir", "/other", 1))
		wantUnusable(signed + "&comp=metadata")
		expired.Store(true)
		wantUnusable(signed)
	}
}

func hasBlobSAS(r *http.Request) bool {
	q := r.URL.Query()
	return q.Get("sr") == "b" && q.Get("sp") == "r" && q.Has("sig") && !q.Has("comp")
}

// hasGoogleSignature verifies a V4 signature from what the server has received.
func hasGoogleSignature(r *http.Request) bool {
	q := r.URL.Query()
	signature, _ := hex.DecodeString(q.Get("X-Goog-Signature"))
	q.Del("X-Goog-Signature")
	host := (&url.URL{Host: r.Host}).Hostname()
	headers, names := "host:"+host+"\n", "host"
	// Every x-goog- header must be signed; see https://cloud.google.com/storage/docs/authentication/canonical-requests.
	if generation := r.Header.Get("X-Goog-If-Generation-Match"); generation != "" {
		headers += "x-goog-if-generation-match:" + generation + "\n"
		names += ";x-goog-if-generation-match"
	}
	if q.Get("X-Goog-SignedHeaders") != names {
		return false
	}
	lines := []string{r.Method, r.URL.EscapedPath(), q.Encode(), headers, names, "UNSIGNED-PAYLOAD"}
	_, scope, _ := strings.Cut(q.Get("X-Goog-Credential"), "/")
	request := sha256.Sum256([]byte(strings.Join(lines, "\n")))
	sum := sha256.Sum256(fmt.Appendf(nil, "GOOG4-RSA-SHA256\n%s\n%s\n%x", q.Get("X-Goog-Date"), scope, request))
	return rsa.VerifyPKCS1v15(&privateKey().PublicKey, crypto.SHA256, sum[:], signature) == nil
}

// A token or a SAS allows more than one request, so it is never passed on.
func TestOnlySigningKeysPresign(t *testing.T) {
	for key, scheme := range map[cloud.Key]string{tokenKey: "gs", `{"sas": "sig=x"}`: "az", `{"access_token": "t"}`: "az"} {
		s := open(t, cloud.Config{Scheme: scheme, Endpoint: "https://store.example", Key: key}, "data")
		if signed, err := s.Presign(t.Context(), "k", "7", time.Minute); !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("%s: %q, %v", string(key), signed, err)
		}
	}
}
