package s3_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
	"github.com/shardwell/shardwell/objstore/writer"
)

// A standIn is a client of a server with a dialect.
type standIn struct {
	origin *s3test.Store
	store  *s3.Store
	writer *s3.Writer // not probed

	handler http.Handler // without the interceptor
}

// An interceptor serves a request, usually with next.
type interceptor func(w http.ResponseWriter, r *http.Request, next http.Handler)

// newStandIn starts a server. intercept may be nil.
func newStandIn(t *testing.T, d s3test.Dialect, intercept interceptor) standIn {
	origin, err := s3test.NewStore(t.TempDir(), "data")
	check(t, err)
	next := origin.Speaking(d)
	handler := next
	if intercept != nil {
		handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { intercept(w, r, next) })
	}
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	store := newStore(t, s3.Config{Endpoint: "http://" + s3test.Domain, Proxy: server.URL, StallTimeout: time.Minute})
	cfg := retryFor(time.Minute)
	cfg.Gate = eagerGate{}
	return standIn{origin, store, store.Writer(cfg), next}
}

func retryFor(timeout time.Duration) writer.Config {
	return writer.Config{Timeout: timeout, Stats: new(objstore.WriteStats)}
}

// An eagerGate makes three attempts without waiting.
type eagerGate struct{}

func (eagerGate) Do(_ context.Context, _ string, attempt func() error) (err error) {
	for range 3 {
		err = attempt()
		if err == nil || objstore.IsPermanent(err) {
			break
		}
	}
	return err
}

func (eagerGate) WaitN(context.Context, int) error { return nil }

func (s standIn) probed(t *testing.T) objstore.Publisher {
	found, err := objstore.Probe(t.Context(), s.writer, objstore.ProbeOptions{})
	check(t, err)
	return s.writer.Using(found)
}

// randomHeaders returns the conditional headers of one kind of write, and the forms that a probe should
// find for creating and replacing. r2 is the prefix of R2's headers for that kind.
func randomHeaders(rng *rand.Rand, r2 string) (headers s3test.Headers, create, replace string) {
	useless := []s3test.Handling{s3test.Ignored, s3test.NotImplemented}
	headers = s3test.Headers{"if-none-match": useless[rng.IntN(2)], "if-match": useless[rng.IntN(2)]}
	creates := []string{
		objstore.Unenforced, "If-None-Match: *", "If-None-Match: *", "x-oss-forbid-overwrite: true",
		"x-cos-forbid-overwrite: true", "x-obs-forbid-overwrite: true", "x-amz-forbid-overwrite: true",
	}
	replaces := []string{objstore.Unenforced, `If-Match: "ETAG"`, "If-Match: ETAG"}
	if r2 != "" {
		creates = append(creates, r2+"if-none-match: *")
		replaces = append(replaces, r2+`if-match: "ETAG"`)
	}
	create = creates[rng.IntN(len(creates))]
	replace = replaces[rng.IntN(len(replaces))]
	handlings := map[string]s3test.Handling{
		"*": s3test.Enforced, "true": s3test.Enforced,
		`"ETAG"`: s3test.QuotesRequired, "ETAG": s3test.QuotesCompared,
	}
	for _, form := range []string{create, replace} {
		if name, value, ok := strings.Cut(form, ": "); ok {
			headers[strings.ToLower(name)] = handlings[value]
		}
	}
	return headers, create, replace
}

// randomDialect returns a dialect and its capabilities.
func randomDialect(rng *rand.Rand) (s3test.Dialect, objstore.Capabilities) {
	d := s3test.Dialect{
		PathStyleCode:        []string{"", "SecondLevelDomainForbidden"}[rng.IntN(2)],
		ExistsCode:           []string{"FileAlreadyExists", "ObjectAlreadyExists"}[rng.IntN(2)],
		UpperCaseETags:       rng.IntN(2) == 0,
		ConflictAbortsUpload: rng.IntN(2) == 0,
		EmptyCompletionETag:  rng.IntN(2) == 0,
	}
	want := make(objstore.Capabilities)
	d.Put, want[objstore.PutCreate], want[objstore.PutReplace] = randomHeaders(rng, "")
	d.Complete, want[objstore.CompleteCreate], want[objstore.CompleteReplace] = randomHeaders(rng, "")
	d.Copy, want[objstore.CopyCreate], want[objstore.CopyReplace] = randomHeaders(rng, "cf-copy-destination-")
	d.Delete, _, want[objstore.DeleteVersion] = randomHeaders(rng, "")
	return d, want
}

func newRand(t *testing.T) *rand.Rand {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// On any dialect, the probe finds the forms and leaves nothing behind. With them, a write succeeds if
// and only if its condition holds.
func TestProbeOfRandomDialects(t *testing.T) {
	rng := newRand(t)
	for range shorttest.Seeds(15) {
		d, want := randomDialect(rng)
		s := newStandIn(t, d, nil)
		hasSwap := want[objstore.PutCreate] != objstore.Unenforced && want[objstore.PutReplace] != objstore.Unenforced
		if hasSwap {
			want[objstore.AtomicSwap] = objstore.Native
		}
		found, err := objstore.Probe(t.Context(), s.writer, objstore.ProbeOptions{Dir: "run/", Register: true})
		if !maps.Equal(found, want) || (hasSwap && err != nil) || (!hasSwap && !errors.Is(err, errors.ErrUnsupported)) {
			t.Fatalf("%+v:\nfound %q, %v\nwant  %q", d, found, err, want)
		}
		page, err := s.store.List(t.Context(), objstore.ListRequest{})
		uploads := httptest.NewRecorder()
		s.origin.ServeHTTP(uploads, httptest.NewRequest(http.MethodGet, "/data?uploads", nil))
		if err != nil || len(page.Objects) > 0 || strings.Contains(uploads.Body.String(), "<Upload>") {
			t.Errorf("the probe has left %v and %s: %v", page.Objects, uploads.Body, err)
		}
		w := s.writer.Using(found)
		checkRandomWrites(t, rng, s.store, w, false)
		if _, err := w.Swap(t.Context(), "journal", nil, "v"); errors.Is(err, errors.ErrUnsupported) !=
			(want[objstore.PutReplace] == objstore.Unenforced) {
			t.Errorf("Swap with %q: %v", found, err)
		}
	}
}

// checkRandomWrites compares small writes of each kind, with current and outdated versions, with a model.
// onlyIfPresent is for a server that evaluates If-Match only if the key exists.
func checkRandomWrites(t *testing.T, rng *rand.Rand, store *s3.Store, w objstore.Publisher, onlyIfPresent bool) {
	ctx := t.Context()
	var current objstore.Info
	var content string
	versions := []string{""}
	for i := range 24 {
		previous := current.ETag
		if rng.IntN(2) == 0 && (current.ETag != "" || !onlyIfPresent) {
			previous = versions[rng.IntN(len(versions))]
		}
		text := fmt.Sprint("content ", i)
		kind := []string{"put", "complete", "copy", "delete"}[rng.IntN(4)]
		info, err := writeAs(ctx, w, kind, text, previous)
		holds := previous == current.ETag || (kind == "delete" && (previous == "" || current.ETag == ""))
		if (holds && err != nil) || (!holds && !errors.Is(err, objstore.ErrChanged)) {
			t.Fatalf("%s over %q, which is %q: %v", kind, previous, current.ETag, err)
		}
		if holds {
			current = info
			content = text
			versions = append(versions, info.ETag)
		}
		if current.ETag != "" {
			wantContent(t, store, current, content)
		} else if _, err := store.Head(ctx, "key"); !errors.Is(err, objstore.ErrNotExist) {
			t.Fatalf("Head after %s: %v, want ErrNotExist", kind, err)
		}
	}
}

// writeAs changes the object "key" with one kind of request.
func writeAs(ctx context.Context, w objstore.Publisher, kind, text, previous string) (objstore.Info, error) {
	content := section([]byte(text))
	switch kind {
	case "put":
		return w.Put(ctx, "key", content, previous, objstore.Saved{})
	case "complete":
		open := func() io.ReaderAt { return content }
		token, err := w.Prepare(ctx, objstore.Upload{Key: "key", Size: content.Size(), Open: open})
		if err != nil {
			return objstore.Info{}, err
		}
		return w.Complete(ctx, "key", token, previous)
	case "copy":
		source, err := w.Put(ctx, text, content, "", objstore.Saved{})
		if err != nil {
			return objstore.Info{}, err
		}
		return w.Copy(ctx, source, "key", previous)
	}
	return objstore.Info{}, w.Delete(ctx, "key", previous, objstore.AnyObject)
}

// A probe during a fault returns the true capabilities or none.
func TestProbeRecordsNoTransientFailure(t *testing.T) {
	faults := map[string]interceptor{
		"500":     func(w http.ResponseWriter, _ *http.Request, _ http.Handler) { writeError(w, 500, "InternalError", "") },
		"expired": func(w http.ResponseWriter, _ *http.Request, _ http.Handler) { writeError(w, 400, "ExpiredToken", "") },
		"proxy":   func(w http.ResponseWriter, _ *http.Request, _ http.Handler) { http.Error(w, "no route", 400) },
		"lost response": func(_ http.ResponseWriter, r *http.Request, next http.Handler) {
			next.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		},
	}
	rng := newRand(t)
	for name, fault := range faults {
		for range 8 {
			d, want := randomDialect(rng)
			first := rng.Int64N(60)
			last := first + rng.Int64N(4)
			var requests atomic.Int64
			s := newStandIn(t, d, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
				if n := requests.Add(1); n >= first && n <= last {
					fault(w, r, next)
				} else {
					next.ServeHTTP(w, r)
				}
			})
			found, err := objstore.Probe(t.Context(), s.writer, objstore.ProbeOptions{})
			if (err == nil && !maps.Equal(found, want)) || (err != nil && found != nil) {
				t.Errorf("%s for requests %d to %d:\nfound %q, %v\nwant  %q", name, first, last, found, err, want)
			}
		}
	}
}

func TestDeletedKeyCanBeCreatedAgain(t *testing.T) {
	d := s3test.Dialects()["aws"]
	d.DeletedKeysExist = true
	checkRecreation(t, newStandIn(t, d, nil).probed(t))
}

// checkRecreation creates a deleted key with each kind of write, and leaves it deleted.
func checkRecreation(t *testing.T, w objstore.Publisher) {
	for _, kind := range []string{"put", "put", "complete", "copy"} {
		if _, err := writeAs(t.Context(), w, kind, "first", ""); err != nil {
			t.Errorf("%s of a deleted key: %v", kind, err)
		}
		if _, err := writeAs(t.Context(), w, kind, "second", ""); !errors.Is(err, objstore.ErrChanged) {
			t.Errorf("%s of an existing key: %v, want ErrChanged", kind, err)
		}
		check(t, w.Delete(t.Context(), "key", "", objstore.AnyObject))
	}
}

func TestProbeRefusesServerWithoutCopies(t *testing.T) {
	s := newStandIn(t, s3test.Dialect{}, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Header.Get("X-Amz-Copy-Source") != "" {
			writeError(w, 501, "NotImplemented", "")
		} else {
			next.ServeHTTP(w, r)
		}
	})
	found, err := objstore.Probe(t.Context(), s.writer, objstore.ProbeOptions{})
	if found != nil || !errors.Is(err, objstore.ErrInvalid) || !strings.Contains(err.Error(), "test of copy-") {
		t.Errorf("Probe = %v, %v, want ErrInvalid for copies", found, err)
	}
}

// Without a condition at the server, only the writer can stop a retry from overwriting a newer object.
func TestRetryRepeatsTheCheck(t *testing.T) {
	var s standIn
	var failed atomic.Bool
	s = newStandIn(t, s3test.Dialects()["oss-versioned"], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method != http.MethodPut || r.URL.Path != "/key" || failed.Swap(true) {
			next.ServeHTTP(w, r)
			return
		}
		if _, err := s.origin.PutBytes("data", "key", []byte("winner")); err != nil {
			t.Error(err)
		}
		writeError(w, 500, "InternalError", "")
	})
	_, err := s.probed(t).Put(t.Context(), "key", section([]byte("loser")), "", objstore.Saved{})
	if !errors.Is(err, objstore.ErrChanged) {
		t.Errorf("Put: %v, want ErrChanged", err)
	}
}

// The rejected retry of a successful write is no conflict, even if the HEAD that would show so fails.
func TestUnknownOutcomeIsNoConflict(t *testing.T) {
	s := newStandIn(t, s3test.Dialects()["aws"], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method == http.MethodHead {
			writeError(w, 500, "InternalError", "")
			return
		}
		body, _ := io.ReadAll(r.Body)
		for _, w := range []http.ResponseWriter{httptest.NewRecorder(), w} {
			r.Body = io.NopCloser(strings.NewReader(string(body)))
			next.ServeHTTP(w, r)
		}
	})
	_, err := s.writer.Put(t.Context(), "key", section([]byte("data")), "", objstore.Saved{})
	if err == nil || objstore.IsPermanent(err) {
		t.Errorf("Put: %v, want a transient error", err)
	}
}

func TestCopyInPartsNeverMixesVersions(t *testing.T) {
	var s standIn
	var mu sync.Mutex // orders the parts
	overwritten := false
	s = newStandIn(t, s3test.Dialects()["ceph"], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		mu.Lock()
		defer mu.Unlock()
		next.ServeHTTP(w, r)
		if r.Header.Get("X-Amz-Copy-Source-Range") != "" && !overwritten {
			overwritten = true
			if _, err := s.origin.PutBytes("data", "from", []byte(strings.Repeat("b", twoParts))); err != nil {
				t.Error(err)
			}
		}
	})
	_, err := s.origin.PutBytes("data", "from", make([]byte, twoParts))
	check(t, err)
	from, err := s.store.Head(t.Context(), "from")
	check(t, err)
	_, err = s.probed(t).Copy(t.Context(), from, "to", "")
	_, headErr := s.store.Head(t.Context(), "to")
	if !errors.Is(err, objstore.ErrChanged) || !errors.Is(headErr, objstore.ErrNotExist) {
		t.Errorf("Copy: %v, want ErrChanged; Head of the copy: %v, want ErrNotExist", err, headErr)
	}
}

// After a restart, a rename can be a node's first request to the bucket.
func TestCopyFindsTheAddressingStyle(t *testing.T) {
	s := newStandIn(t, s3test.Dialects()["cos"], nil)
	etag, err := s.origin.PutBytes("data", "from", []byte("data"))
	check(t, err)
	_, err = s.writer.Copy(t.Context(), objstore.Info{Key: "from", ETag: etag}, "to", "")
	check(t, err)
}

// The response to a HEAD cannot say that the credentials have expired.
func TestProbeBlamesNoFormForFailedHead(t *testing.T) {
	var afterDelete sync.Map
	s := newStandIn(t, s3test.Dialects()["aws"], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		_, deleted := afterDelete.LoadAndDelete(r.URL.Path)
		if r.Method == http.MethodHead && deleted {
			writeError(w, 400, "ExpiredToken", "")
			return
		}
		if r.Header.Get("If-Match") == `"`+strings.Repeat("0", 32)+`"` {
			afterDelete.Store(r.URL.Path, true)
		}
		next.ServeHTTP(w, r)
	})
	if found, err := objstore.Probe(t.Context(), s.writer, objstore.ProbeOptions{}); err == nil {
		t.Errorf("Probe = %q, want an error", found)
	}
}

func TestUnknownFormIsRefused(t *testing.T) {
	f := serve(t, func(int, http.ResponseWriter, *http.Request) { t.Error("a request was sent") })
	w := newWriter(t, f).(*s3.Writer).Using(objstore.Capabilities{objstore.PutReplace: "x-amz-acl: public-read"})
	if _, err := w.Swap(t.Context(), "key", nil, "v"); !errors.Is(err, objstore.ErrInvalid) {
		t.Errorf("Swap: %v, want ErrInvalid", err)
	}
}
