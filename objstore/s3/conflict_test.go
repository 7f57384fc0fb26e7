package s3_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

func filled(size int) *io.SectionReader {
	return io.NewSectionReader(strings.NewReader(strings.Repeat("x", size)), 0, int64(size))
}

func isCompletion(r *http.Request) bool {
	return r.Method == http.MethodPost && r.URL.Query().Has("uploadId")
}

// Another client deletes the key while it is uploaded or copied in parts.
func TestSpoiledUploadStartsAgain(t *testing.T) {
	var completions atomic.Int32
	s := newStandIn(t, s3test.Dialects()["aws"], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if isCompletion(r) && completions.Add(1) == 1 {
			next.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodDelete, r.URL.Path, nil))
		}
		next.ServeHTTP(w, r)
	})
	info, err := s.writer.Put(t.Context(), "key", filled(twoParts), "", objstore.Saved{})
	if n := completions.Swap(0); err != nil || n != 2 {
		t.Fatalf("Put: %v after %d completions, want success after 2", err, n)
	}
	_, err = s.writer.Copy(t.Context(), info, "copy", "")
	if n := completions.Load(); err != nil || n != 2 {
		t.Errorf("Copy: %v after %d completions, want success after 2", err, n)
	}
}

// R2 gives the first code for a locked bucket, and versitygw the second. The third is documented as transient.
func TestLastingConflictIsNotRetriedForever(t *testing.T) {
	const refusals = 4
	for code, want := range map[string]error{
		"ObjectLockedByBucketPolicy": objstore.ErrInvalid,
		"ExistingObjectIsDirectory":  objstore.ErrInvalid,
		"ConditionalRequestConflict": nil,
	} {
		var puts atomic.Int32
		s := newStandIn(t, s3test.Dialects()["aws"], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method == http.MethodPut && puts.Add(1) <= refusals {
				writeError(w, http.StatusConflict, code, "")
				return
			}
			next.ServeHTTP(w, r)
		})
		_, err := s.store.Writer(retryFor(time.Minute)).Put(t.Context(), "key", filled(1), "", objstore.Saved{})
		if !errors.Is(err, want) {
			t.Errorf("%s: error = %v, want %v", code, err, want)
		}
	}
}

func TestConditionOnDeletedKey(t *testing.T) {
	for name, dialect := range s3test.Dialects() {
		w := newStandIn(t, dialect, nil).probed(t)
		info, err := w.Put(t.Context(), "key", filled(1), "", objstore.Saved{})
		check(t, err)
		check(t, w.Delete(t.Context(), "key", info.ETag, objstore.AnyObject))
		check(t, w.Delete(t.Context(), "key", info.ETag, objstore.AnyObject))
		if _, err := w.Put(t.Context(), "key", filled(2), info.ETag, objstore.Saved{}); !errors.Is(err, objstore.ErrChanged) {
			t.Errorf("%s: Put over a deleted version: %v", name, err)
		}
	}
}

// A completion succeeds but its response is lost, and another client replaces the object before the retry. The caller
// must learn of the doubt, or it would append its data a second time.
func TestReplacedCompletionMayHaveBeenStored(t *testing.T) {
	for _, retryStatus := range []int{http.StatusNotFound, http.StatusBadRequest} {
		var s standIn
		var completions atomic.Int32
		s = newStandIn(t, s3test.Dialects()["aws"], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			switch {
			case !isCompletion(r):
				next.ServeHTTP(w, r)
			case completions.Add(1) == 1:
				next.ServeHTTP(httptest.NewRecorder(), r)
				s.putWith(t, "key", 1, http.Header{"X-Amz-Meta-Shardwellwrite": {"other"}})
				writeError(w, http.StatusBadGateway, "", "")
			case retryStatus == http.StatusNotFound:
				writeError(w, retryStatus, "NoSuchUpload", "")
			default:
				writeError(w, retryStatus, "InvalidPart", "")
			}
		})
		_, err := s.writer.Put(t.Context(), "key", filled(twoParts), "", objstore.Saved{})
		if !errors.Is(err, objstore.ErrChanged) || !errors.Is(err, objstore.ErrMaybeStored) {
			t.Errorf("retry with status %d: %v, want a conflict that may have been stored", retryStatus, err)
		}
	}
}
