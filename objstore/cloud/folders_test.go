package cloud_test

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/cloud"
)

func TestGCSLeavesNoEmptyFolders(t *testing.T) {
	fake := newFakeGCS()
	fake.folders = make(map[string]bool)
	w := newWriter(serve(t, "gs", tokenKey, fake.ServeHTTP))
	ctx := t.Context()
	wantFolders := func(after string, want ...string) {
		if got := slices.Sorted(maps.Keys(fake.folders)); !slices.Equal(got, want) {
			t.Errorf("folders after %s: %q, want %q", after, got, want)
		}
	}
	check(t, w.MakeDir(ctx, "dir/"))
	_, err := w.Complete(ctx, "dir/k", prepare(t, w, "dir/k", "ab"), "")
	check(t, err)
	wantFolders("an upload", "dir/")
	prepare(t, w, "dir/abandoned", "ab")
	check(t, w.AbortUploads(ctx, "", time.Now().Add(time.Hour)))
	wantFolders("a clean-up", "dir/")
	check(t, w.RemoveDir(ctx, "dir/", objstore.AnyObject))
	wantFolders("removing a directory that has a file", "dir/")
	check(t, w.Delete(ctx, "dir/k", "", objstore.AnyObject))
	check(t, w.RemoveDir(ctx, "dir/", objstore.AnyObject))
	wantFolders("removing an empty directory")
}

// serveContributor serves a container with the directory "empty" to the role Storage Blob Data Contributor, which may
// not call Get Account Information. It also returns a function that counts the blobs. Only an account with a
// hierarchical namespace sends x-ms-resource-type; see Get Blob Properties in the REST API reference.
func serveContributor(t *testing.T, isHierarchical bool) (*cloud.Store, func() int) {
	var mu sync.Mutex
	blobs := make(map[string]bool)
	store := serve(t, "az", `{"access_token": "t"}`, func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		name := strings.TrimPrefix(r.URL.Path, "/data/")
		w.Header().Set("ETag", `"7"`)
		switch {
		case r.URL.Query().Get("restype") == "account":
			storeError(w, http.StatusForbidden, "AuthorizationPermissionMismatch")
		case r.URL.Query().Get("comp") == "list":
			fmt.Fprint(w, "<EnumerationResults><Blobs></Blobs></EnumerationResults>")
		case r.Method == http.MethodPut:
			blobs[name] = true
			w.WriteHeader(http.StatusCreated)
		case r.Method == http.MethodDelete:
			delete(blobs, name)
			w.WriteHeader(http.StatusAccepted)
		case blobs[name] || name == "empty":
			w.Header().Set("X-Ms-Blob-Type", "BlockBlob")
			w.Header().Set("Content-Length", "0")
			w.Header().Set("X-Ms-Meta-Hdi_isfolder", fmt.Sprint(name == "empty"))
			if isHierarchical {
				w.Header().Set("X-Ms-Resource-Type", map[bool]string{false: "file", true: "directory"}[name == "empty"])
			}
		default:
			storeError(w, http.StatusNotFound, "BlobNotFound")
		}
	})
	return store, func() int {
		mu.Lock()
		defer mu.Unlock()
		return len(blobs)
	}
}

func TestAzureDataLakeIsRefusedWithoutAccountInformation(t *testing.T) {
	for isHierarchical, want := range map[bool]error{false: nil, true: objstore.ErrInvalid} {
		s, countBlobs := serveContributor(t, isHierarchical)
		for _, key := range []string{"first", "second"} {
			if _, err := newWriter(s).Put(t.Context(), key, section("data"), "", objstore.Saved{}); !errors.Is(err, want) {
				t.Errorf("hierarchical = %t, %s: %v, want %v", isHierarchical, key, err, want)
			}
		}
		if n := countBlobs(); (n == 0) != isHierarchical {
			t.Errorf("hierarchical = %t: %d blobs", isHierarchical, n)
		}
	}
}

// A directory exists if its listing has an entry.
func TestAzureEmptyDirectoryExists(t *testing.T) {
	s, _ := serveContributor(t, true)
	for dir, want := range map[string]int{"empty/": 1, "absent/": 0} {
		page, err := s.List(t.Context(), objstore.ListRequest{Prefix: dir, Delimiter: "/", Limit: 1})
		if err != nil || len(page.Objects) != want || (want == 1 && page.Objects[0].Key != dir) {
			t.Errorf("%s: %+v, %v, want %d markers", dir, page, err, want)
		}
	}
}

func TestAzureListsAbsentDirectoryWithOneRequest(t *testing.T) {
	fake := newFakeAzure()
	var requests atomic.Int32
	s := serve(t, "az", accountKey, func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		fake.ServeHTTP(w, r)
	})
	_, err := newWriter(s).Put(t.Context(), "probe", section("data"), "", objstore.Saved{})
	check(t, err)
	requests.Store(0)
	_, err = s.List(t.Context(), objstore.ListRequest{Prefix: "new/", Delimiter: "/", Limit: 1})
	if n := requests.Load(); err != nil || n != 1 {
		t.Errorf("%d requests, %v", n, err)
	}
}
