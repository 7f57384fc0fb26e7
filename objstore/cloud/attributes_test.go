package cloud_test

import (
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/cloud"
)

func TestGCSMoveKeepsAttributes(t *testing.T) {
	fake := newFakeGCS()
	w := newWriter(serve(t, "gs", tokenKey, fake.ServeHTTP))
	info, err := w.Put(t.Context(), "from", section("data"), "", objstore.Saved{})
	check(t, err)
	want := gcsAttributes{"NEARLINE", "no-transform", "attachment", "de", "2026-01-02T03:04:05Z"}
	fake.objects["from"].gcsAttributes = want
	_, err = w.Move(t.Context(), info, "to", "")
	check(t, err)
	if got := fake.objects["to"].gcsAttributes; got != want {
		t.Errorf("attributes = %+v, want %+v", got, want)
	}
}

// Put Blob and Put Block List give a blob only the attributes in the request. Copy Blob From URL adds the standard
// headers of the source, but neither its tier nor its tags. See their pages in the REST API reference.
func TestAzureCopyKeepsAttributes(t *testing.T) {
	standard := http.Header{"Cache-Control": {"max-age=60"}, "Content-Disposition": {"inline"}, "Content-Language": {"de"}}
	for _, size := range []int{0, 1, objstore.MinPartBytes + 1} {
		for _, mayReadTags := range []bool{true, false} {
			var created atomic.Pointer[http.Header]
			s := serve(t, "az", accountKey, func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("ETag", `"7"`)
				comp := r.URL.Query().Get("comp")
				switch {
				case comp == "tags" && mayReadTags:
					fmt.Fprint(w, "<Tags><TagSet><Tag><Key>team</Key><Value>a</Value></Tag></TagSet></Tags>")
				case comp == "tags":
					storeError(w, http.StatusForbidden, "AuthorizationPermissionMismatch")
				case r.Method == http.MethodGet:
				case strings.HasSuffix(r.URL.Path, "/from"):
					maps.Copy(w.Header(), standard)
					w.Header().Set("X-Ms-Blob-Type", "BlockBlob")
					w.Header().Set("X-Ms-Access-Tier", "Cool")
					w.Header().Set("X-Ms-Tag-Count", "1")
					w.Header().Set("Content-Length", fmt.Sprint(size))
				case r.Method == http.MethodHead:
					storeError(w, http.StatusNotFound, "BlobNotFound")
				case r.Header.Get("X-Ms-Requires-Sync") != "":
					for name, values := range standard {
						r.Header["X-Ms-Blob-"+name] = values
					}
					created.Store(&r.Header)
					w.Header().Set("X-Ms-Copy-Status", "success")
					w.WriteHeader(http.StatusAccepted)
				default:
					created.Store(&r.Header)
					w.WriteHeader(http.StatusCreated)
				}
			})
			_, err := newWriter(s).Copy(t.Context(), objstore.Info{Key: "from", ETag: "7"}, "to", "")
			check(t, err)
			got := *created.Load()
			kept := got.Get("X-Ms-Access-Tier") == "Cool" && (got.Get("X-Ms-Tags") == "team=a") == mayReadTags
			for name := range standard {
				kept = kept && got.Get("X-Ms-Blob-"+name) == standard.Get(name)
			}
			if !kept {
				t.Errorf("%d bytes, may read tags = %t: created with %v", size, mayReadTags, got)
			}
		}
	}
}

func TestAzureStandIn(t *testing.T) {
	for name, test := range map[string]func(*testing.T, *cloud.Store){
		"Conditions": func(t *testing.T, s *cloud.Store) { testConditions(t, s, defects{}, 100) },
		"Register":   testRegister,
		"MoveDir":    testMoveDir,
		"Links":      testLinks,
	} {
		t.Run(name, func(t *testing.T) { test(t, serve(t, "az", accountKey, newFakeAzure().ServeHTTP)) })
	}
}

func TestAzureMovesEveryTypeOfBlob(t *testing.T) {
	for _, blobType := range []string{"BlockBlob", "AppendBlob", "PageBlob"} {
		fake := newFakeAzure()
		s := serve(t, "az", accountKey, fake.ServeHTTP)
		info, err := newWriter(s).Put(t.Context(), "from", section("data"), "", objstore.Saved{})
		check(t, err)
		fake.blobs["from"].header.Set("X-Ms-Blob-Type", blobType)
		_, err = newWriter(s).Move(t.Context(), info, "to", "")
		if got := contents(t, s); err != nil || !maps.Equal(got, map[string]string{"to": "data"}) {
			t.Errorf("%s: %v, and the container has %q", blobType, err, got)
		}
	}
}

func TestAzureWarnsOfDroppedTags(t *testing.T) {
	fake := newFakeAzure()
	server := httptest.NewServer(fake)
	defer server.Close()
	cfg := cloud.Config{Scheme: "az", Endpoint: server.URL, Key: accountKey}
	transport, err := cloud.NewTransport(cfg)
	check(t, err)
	defer transport.Close()
	var log strings.Builder
	client, err := providers["az"].Connect(cfg, transport, slog.New(slog.NewTextHandler(&log, nil)))
	check(t, err)
	s, err := cloud.NewStore(client, "az", "data")
	check(t, err)
	for tags, name := range []string{"plain", "tagged", "next"} {
		info, err := newWriter(s).Put(t.Context(), name, section("data"), "", objstore.Saved{})
		check(t, err)
		fake.blobs[name].header.Set("X-Ms-Tag-Count", fmt.Sprint(tags))
		_, err = newWriter(s).Move(t.Context(), info, name+".moved", "")
		check(t, err)
	}
	if got := log.String(); strings.Count(got, "drops index tags") != 1 || !strings.Contains(got, "object=tagged") {
		t.Errorf("log = %q, want one warning, about the first blob with tags", got)
	}
}
