package s3_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
)

func newWriter(t *testing.T, f *fake) objstore.Writer {
	s, err := s3.New(s3.Config{Endpoint: f.URL, Bucket: "data", Credentials: s3.Credentials{Source: s3.SourceAnonymous}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return s.Writer(retryFor(time.Minute))
}

func TestPutAfterLostResponse(t *testing.T) {
	const header = "X-Amz-Meta-Shardwellwrite"
	for idSuffix, want := range map[string]error{"": nil, "of another writer": objstore.ErrChanged} {
		var id atomic.Value
		f := serve(t, func(n int, w http.ResponseWriter, r *http.Request) {
			switch n {
			case 1:
				id.Store(r.Header.Get(header) + idSuffix)
				panic(http.ErrAbortHandler)
			case 2:
				writeError(w, 412, "PreconditionFailed", "")
			default:
				w.Header().Set(header, id.Load().(string))
				object(w, r, "v1", []byte("data"))
			}
		})
		_, err := newWriter(t, f).Put(t.Context(), "k", io.NewSectionReader(strings.NewReader("data"), 0, 4), "", objstore.Saved{})
		if !errors.Is(err, want) {
			t.Errorf("error = %v, want %v", err, want)
		}
	}
}

func TestMoveKeepsSourceIfCopyFailsAfterStatus200(t *testing.T) {
	f := serve(t, func(n int, w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodDelete:
			t.Error("deleted the source")
		case r.Method == http.MethodHead:
			object(w, r, "v1", []byte("data"))
		case n == 2:
			fmt.Fprint(w, "  ")
		default:
			writeError(w, 200, "AccessDenied", "")
		}
	})
	if _, err := newWriter(t, f).Move(t.Context(), objstore.Info{Key: "a", ETag: "v1"}, "b", ""); !errors.Is(err, objstore.ErrPermission) {
		t.Errorf("error = %v, want ErrPermission", err)
	}
}

func TestAbortUploads(t *testing.T) {
	f := serve(t, func(_ int, w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, "<ListMultipartUploadsResult>")
		for _, u := range [][]any{{"d/old", "1", 2020}, {"d/new", "2", 2022}, {"outside", "3", 2020}, {"d/no-id", "", 2020}} {
			fmt.Fprintf(w, "<Upload><Key>%s</Key><UploadId>%s</UploadId><Initiated>%d-01-01T00:00:00Z</Initiated></Upload>", u...)
		}
		fmt.Fprint(w, "</ListMultipartUploadsResult>")
	})
	err := newWriter(t, f).AbortUploads(t.Context(), "d/", time.Date(2021, 1, 1, 0, 0, 0, 0, time.UTC))
	if rs := f.requests(); err != nil || len(rs) != 2 || rs[1].Method != http.MethodDelete || rs[1].RequestURI != "/data/d/old?uploadId=1" {
		t.Errorf("got %d requests and %v, want a listing and the abort of d/old", len(rs), err)
	}
}

// Ceph encodes the keys of uploads without saying so.
func TestAbortUploadsWithUndeclaredEncoding(t *testing.T) {
	var aborted atomic.Bool
	f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodGet:
			fmt.Fprint(w, "<ListMultipartUploadsResult><Upload><Key>d/a%20b</Key><UploadId>1</UploadId>"+
				"<Initiated>2020-01-01T00:00:00Z</Initiated></Upload></ListMultipartUploadsResult>")
		case r.URL.Path == "/data/d/a b":
			aborted.Store(true)
		default:
			writeError(w, 404, "NoSuchUpload", "")
		}
	})
	if err := newWriter(t, f).AbortUploads(t.Context(), "d/", time.Now()); err != nil || !aborted.Load() {
		t.Errorf("aborted: %v, %v", aborted.Load(), err)
	}
}

// The server ignores If-Match on DELETE, and another node replaces the source during the copy.
func TestMoveKeepsReplacedSource(t *testing.T) {
	f := serve(t, func(n int, w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodDelete:
			t.Error("deleted the new version of the source")
		case r.Method == http.MethodPut:
			fmt.Fprint(w, "<CopyObjectResult><ETag>v1</ETag></CopyObjectResult>")
		case n > 1 && r.URL.Path == "/data/a":
			object(w, r, "v2", []byte("next"))
		default:
			object(w, r, "v1", []byte("data"))
		}
	})
	if _, err := newWriter(t, f).Move(t.Context(), objstore.Info{Key: "a", ETag: "v1"}, "b", ""); !errors.Is(err, objstore.ErrChanged) {
		t.Errorf("error = %v, want ErrChanged", err)
	}
}

// S3 dates a multipart upload by its start, so a large marker can look older than its data.
func TestListTreeFollowsPositions(t *testing.T) {
	const header = "X-Amz-Meta-Shardwellposition"
	byAge := []string{"marker", "unmarked", "data"}
	var positions sync.Map
	f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		switch name := path.Base(r.URL.Path); r.Method {
		case http.MethodGet:
			fmt.Fprint(w, "<ListBucketResult>")
			for _, name := range slices.Sorted(slices.Values(byAge)) {
				fmt.Fprintf(w, "<Contents><Key>d/%s</Key><ETag>v1</ETag><Size>1</Size></Contents>", name)
			}
			fmt.Fprint(w, "</ListBucketResult>")
		case http.MethodHead:
			position, _ := positions.Load(name)
			w.Header().Set(header, position.(string))
			w.Header().Set("Content-Length", "1")
			w.Header().Set("ETag", `"v1"`)
			w.Header().Set("Last-Modified", time.Unix(1e9+int64(slices.Index(byAge, name)), 0).UTC().Format(http.TimeFormat))
		default:
			positions.LoadOrStore(name, r.Header.Get(header)) // the first request sets the metadata
			w.Header().Set("ETag", `"v1"`)
			fmt.Fprint(w, "<Result><UploadId>1</UploadId></Result>")
		}
	})
	w, content := newWriter(t, f), io.NewSectionReader(strings.NewReader("x"), 0, 1)
	lister := w.(objstore.TreeLister)
	marker := objstore.Upload{Key: "d/marker", Size: 1, Open: func() io.ReaderAt { return content }}
	_, markerErr := lister.At(16, time.Now()).Prepare(t.Context(), marker)
	_, unmarkedErr := w.Put(t.Context(), "d/unmarked", content, "", objstore.Saved{})
	_, dataErr := lister.At(9, time.Now()).Put(t.Context(), "d/data", content, "", objstore.Saved{})
	objects, _, err := lister.ListTree(t.Context(), "d/")
	var keys []string
	for _, info := range objects {
		keys = append(keys, info.Key)
	}
	if want := []string{"d/data", "d/unmarked", "d/marker"}; !slices.Equal(keys, want) {
		t.Errorf("listed %q, want %q: %v", keys, want, errors.Join(markerErr, unmarkedErr, dataErr, err))
	}
}

func TestPutWithTrustedETagIsOneRequest(t *testing.T) {
	var requests atomic.Int64
	f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		if r.Method == http.MethodPut {
			w.Header().Set("ETag", `"v1"`)
			return
		}
		object(w, r, "v1", []byte("data"))
	})
	anonymous := s3.Credentials{Source: s3.SourceAnonymous}
	s, err := s3.New(s3.Config{Endpoint: f.URL, Bucket: "data", Credentials: anonymous, TrustETags: true})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	put, err := s.Writer(retryFor(time.Minute)).Put(t.Context(), "k", io.NewSectionReader(strings.NewReader("data"), 0, 4), "", objstore.Saved{})
	if err != nil || requests.Load() != 1 {
		t.Fatalf("%d requests: %v", requests.Load(), err)
	}
	if head, err := s.Head(t.Context(), "k"); head.ETag != put.ETag || head.Size != put.Size {
		t.Errorf("Put returned %+v, and Head %+v, %v", put, head, err)
	}
}
