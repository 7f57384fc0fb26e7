package cloud_test

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/cloud"
)

// copyInEveryWay copies version 7 of "from" at the origin, with one upload, and in the given number of parts.
func copyInEveryWay(t *testing.T, s *cloud.Store, parts int) {
	t.Helper()
	ctx, w := t.Context(), newWriter(s)
	from := objstore.Info{Key: "from", ETag: "7"}
	like, err := w.EncryptedLike(ctx, from)
	check(t, err)
	_, err = w.Copy(ctx, from, "renamed", "")
	check(t, err)
	_, err = like.Copy(ctx, from, "copied", "")
	check(t, err)
	_, err = like.Put(ctx, "put", section("secret"), "", objstore.Saved{})
	check(t, err)
	token := prepare(t, like.(objstore.PartWriter), "joined", strings.Repeat("s", parts))
	_, err = like.Complete(ctx, "joined", token, "")
	check(t, err)

	if _, err := w.EncryptedLike(ctx, objstore.Info{Key: "from", ETag: "6"}); !errors.Is(err, objstore.ErrChanged) {
		t.Errorf("EncryptedLike of a replaced version: %v", err)
	}
	if _, err := w.EncryptedLike(ctx, objstore.Info{Key: "gone", ETag: "7"}); !errors.Is(err, objstore.ErrNotExist) {
		t.Errorf("EncryptedLike of a deleted object: %v", err)
	}
}

func TestGCSCopiesKeepKMSKey(t *testing.T) {
	for _, c := range []struct{ object, bucket string }{
		{"", ""}, {"own", ""}, {"own", "default"}, {"default", "default"}, {"", "default"},
	} {
		f := newFakeGCS()
		f.defaultKey = c.bucket
		f.objects["from"] = &gcsObject{Name: "from", Generation: 7}
		if c.object != "" {
			f.objects["from"].KMSKeyName = c.object + "/cryptoKeyVersions/3"
		}
		s := serve(t, "gs", tokenKey, func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodDelete { // keep the parts, which need the key too
				f.ServeHTTP(w, r)
			}
		})
		copyInEveryWay(t, s, 33) // more than one request can compose
		for _, name := range f.names() {
			got, _, _ := strings.Cut(f.objects[name].KMSKeyName, "/")
			if name != "from" && got != cmp.Or(c.object, c.bucket) {
				t.Fatalf("keys %+v: %s has the key %q", c, name, got)
			}
		}
	}
}

func TestAzureCopiesKeepEncryptionScope(t *testing.T) {
	const scopeHeader = "X-Ms-Encryption-Scope"
	for _, scope := range [][]string{nil, {"own"}} {
		for size, wantWrites := range map[int]int64{0: 6, 1: 6, objstore.MinPartBytes + 1: 10} {
			var writes atomic.Int64
			s := serve(t, "az", accountKey, func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("ETag", `"7"`)
				switch {
				case r.Method == http.MethodPut:
					writes.Add(1)
					if got := r.Header.Values(scopeHeader); !slices.Equal(got, scope) {
						t.Errorf("size %d: %s has the scope %q, want %q", size, r.URL, got, scope)
					}
					io.Copy(io.Discard, r.Body)
					status := http.StatusCreated
					if r.Header.Get("X-Ms-Requires-Sync") != "" {
						w.Header().Set("X-Ms-Copy-Status", "success")
						status = http.StatusAccepted
					}
					w.WriteHeader(status)
				case strings.HasSuffix(r.URL.Path, "/from"):
					w.Header().Set("X-Ms-Blob-Type", "BlockBlob")
					w.Header().Set("Content-Length", fmt.Sprint(size))
					w.Header()[scopeHeader] = scope
				case r.URL.Query().Get("restype") != "account":
					storeError(w, http.StatusNotFound, "BlobNotFound")
				}
			})
			copyInEveryWay(t, s, 2)
			if got := writes.Load(); got != wantWrites {
				t.Errorf("size %d: %d writes, want %d", size, got, wantWrites)
			}
		}
	}
}
