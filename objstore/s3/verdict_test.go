package s3_test

import (
	"errors"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
)

// SEMANTICS O12: A name is reported as missing, or access as denied, only if the object store itself says so.
// Throttling and errors from a proxy, a DNS resolver or a credential source never become ENOENT, EACCES or ESTALE.
func TestProxyResponseIsNoVerdict(t *testing.T) {
	for _, status := range []int{401, 403, 404, 407, 410} {
		for _, body := range []string{"", "not found", "<html><body>Blocked</body></html>"} {
			f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
				if r.URL.Query().Has("list-type") && r.FormValue("prefix") == "" { // the proxy has recovered
					page(w, entry("d/key"))
					return
				}
				w.WriteHeader(status)
				fmt.Fprint(w, body)
			})
			s := newStore(t, s3.Config{Endpoint: f.URL})
			errs := make(map[string]error)
			_, errs["Head"] = s.Head(t.Context(), "d/key")
			_, errs["Get"] = get(t, s, 0, 1)
			_, errs["List"] = s.List(t.Context(), objstore.ListRequest{Prefix: "d/"})
			_, errs["next page"] = s.List(t.Context(), objstore.ListRequest{Prefix: "d/", Token: "2:t"})
			for op, err := range errs {
				if objstore.ClassOf(err) != objstore.ClassTransient {
					t.Errorf("%s, status %d, body %q: %v, want a transient error", op, status, body, err)
				}
			}
		}
	}
}

func TestBareHeadResponseIsConfirmedByGet(t *testing.T) {
	f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodHead {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		writeError(w, http.StatusNotFound, "NoSuchKey", "")
	})
	_, err := newStore(t, s3.Config{Endpoint: f.URL}).Head(t.Context(), "key")
	if !errors.Is(err, objstore.ErrNotExist) {
		t.Errorf("Head: %v, want ErrNotExist", err)
	}
}

// A twoFacedServer has one object, which its listings and its headers describe differently.
type twoFacedServer struct {
	mu                     sync.Mutex
	listedETag, headerETag string
	listedTime, headerTime time.Time
	data                   string
}

func (s *twoFacedServer) serve(_ int, w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !r.URL.Query().Has("prefix") {
		serveContent(w, r, s.headerETag, s.headerTime, s.data)
		return
	}
	page(w, fmt.Sprintf("<Contents><Key>key</Key><LastModified>%s</LastModified><ETag>%s</ETag><Size>5</Size></Contents>",
		s.listedTime.Format(time.RFC3339), s.listedETag))
}

func TestObjectThatListingAndHeadersDescribeDifferently(t *testing.T) {
	const multipart, other = `"0f343b0931126a20f133d67c2b018a3b-3"`, `"e4d909c290d0fb1ca068ffaddf22cbd0"`
	for name, header := range map[string]struct {
		etag   string
		offset time.Duration
	}{
		"other ETag":               {multipart, 0},
		"earlier time":             {digest, -time.Hour},
		"later time":               {digest, time.Hour},
		"other ETag, earlier time": {multipart, -time.Minute},
	} {
		for _, listingLags := range []bool{false, true} {
			server := &twoFacedServer{listedETag: digest, listedTime: modified, data: "12345",
				headerETag: header.etag, headerTime: modified.Add(header.offset)}
			s := newStore(t, s3.Config{Endpoint: serve(t, server.serve).URL})
			listing, err := s.List(t.Context(), objstore.ListRequest{Prefix: "key"})
			check(t, err)
			listed := listing.Objects[0]
			body, err := s.Get(t.Context(), "key", listed.ETag, 0, 5)
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			check(t, body.Close())

			server.mu.Lock()
			server.data = "other"
			server.headerETag = other
			if listingLags {
				server.headerTime = modified.Add(2 * time.Second)
			} else {
				server.listedETag = other // within the same second
			}
			server.mu.Unlock()
			_, err = s.Get(t.Context(), "key", listed.ETag, 0, 5)
			if !errors.Is(err, objstore.ErrChanged) {
				t.Errorf("%s, listing lags %v: Get after an overwrite: %v, want ErrChanged", name, listingLags, err)
			}
		}
	}
}

// An overwrite can have the same time as the old version, or an earlier one if the client sets it.
func TestLaggingListingDoesNotHideAnotherHash(t *testing.T) {
	for _, parts := range []string{"", "-3"} {
		for _, offset := range []time.Duration{-time.Hour, 0, time.Second} {
			server := &twoFacedServer{
				listedETag: "0f343b0931126a20f133d67c2b018a3b" + parts,
				listedTime: modified,
				headerETag: `"e4d909c290d0fb1ca068ffaddf22cbd0` + parts + `"`,
				headerTime: modified.Add(offset),
				data:       "newer",
			}
			s := newStore(t, s3.Config{Endpoint: serve(t, server.serve).URL})
			listing, err := s.List(t.Context(), objstore.ListRequest{Prefix: "key"})
			check(t, err)
			_, err = s.Get(t.Context(), "key", listing.Objects[0].ETag, 0, 5)
			if !errors.Is(err, objstore.ErrChanged) {
				t.Errorf("parts %q, offset %v: Get: %v, want ErrChanged", parts, offset, err)
			}
		}
	}
}
