package direct

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/s3"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
	"github.com/shardwell/shardwell/objstore/writer"
)

const partBytes = objstore.MinPartBytes

// A fixture is a backend, its origin, and a file with a local copy.
type fixture struct {
	*testing.T
	*Backend
	origin *s3test.Store
	store  *s3.Store
	parts  chan struct{} // receives a value after each part
	file   *staging.File
	oracle *os.File

	amazon        http.Handler // serves origin
	interferences atomic.Int32 // the number of completions before which another client deletes the key
}

func (f *fixture) ok(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) Writer(objstore.Bucket, chunk.Identity) (objstore.Publisher, error) {
	return f.store.Writer(writer.Config{Timeout: time.Minute, Stats: new(objstore.WriteStats)}), nil
}

type noCache struct{ Cache }

func (noCache) Populate(context.Context, chunk.Object, io.ReaderAt) {}

func newFixture(t *testing.T) *fixture {
	f := &fixture{T: t, parts: make(chan struct{}, 100)}
	var err error
	f.origin, err = s3test.NewStore(t.TempDir(), "data")
	f.ok(err)
	f.amazon = f.origin.Speaking(s3test.Dialects()["aws"])
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost && r.URL.Query().Has("uploadId") && f.interferences.Add(-1) >= 0 {
			f.amazon.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodDelete, r.URL.Path, nil))
		}
		f.amazon.ServeHTTP(w, r)
		if r.URL.Query().Has("partNumber") {
			f.parts <- struct{}{}
		}
	}))
	t.Cleanup(server.Close)
	anonymous := s3.Credentials{Source: s3.SourceAnonymous}
	f.store, err = s3.New(s3.Config{Endpoint: server.URL, Bucket: "data", Credentials: anonymous})
	f.ok(err)
	t.Cleanup(f.store.Close)
	f.Backend = &Backend{
		Bucket:   objstore.Bucket{Origin: server.URL, Name: "data"},
		Identity: func() chunk.Identity { return chunk.NodeIdentity },
		Area:     &staging.Area{Dir: t.TempDir(), Fsync: func(*os.File) error { return nil }},
		Origins:  f,
		Cache:    noCache{},
	}
	f.file, err = f.Create()
	f.ok(err)
	t.Cleanup(f.file.Close)
	f.oracle, err = os.Create(filepath.Join(t.TempDir(), "oracle"))
	f.ok(err)
	t.Cleanup(func() { f.oracle.Close() })
	return f
}

// write writes n bytes to a file that is expected to become the new object "k".
func (f *fixture) write(off, n int64) {
	data := objstoretest.Bytes(uint64(off+n), int(n))
	f.Stream(f.file, "k", "")
	_, err := f.oracle.WriteAt(data, off)
	f.ok(errors.Join(err, f.file.Write(f.Context(), data, off)))
}

func (f *fixture) truncate(size int64) {
	f.ok(errors.Join(f.file.Truncate(f.Context(), size), f.oracle.Truncate(size)))
}

func (f *fixture) get(path string) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	f.origin.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil))
	return response
}

func (f *fixture) wantUploads(want int) {
	f.Helper()
	notes, _ := filepath.Glob(f.Area.Dir + "/notes/*")
	if got := strings.Count(f.get("/data?uploads").Body.String(), "<Upload>"); got != want || len(notes) != want {
		f.Errorf("%d unfinished uploads and %d notes, want %d", got, len(notes), want)
	}
}

func (f *fixture) storeAndCompare(key string) {
	f.Helper()
	_, err := f.Store(f.Context(), f.file, key, "")
	f.ok(err)
	want, err := os.ReadFile(f.oracle.Name())
	f.ok(err)
	if got := f.get("/data/" + key).Body.Bytes(); !bytes.Equal(got, want) {
		f.Errorf("the object has %d bytes and differs from the file of %d", len(got), len(want))
	}
}

// In each case, the first part reaches the origin before the file is stored. No case leaves an upload.
func TestEarlyUpload(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for name, finish := range map[string]func(*fixture){
		"unchanged": func(f *fixture) {
			f.storeAndCompare("k")
			if len(f.parts) != 1 {
				f.Errorf("%d more parts were sent, want only the last", len(f.parts))
			}
		},
		"patched": func(f *fixture) {
			f.write(rng.Int64N(partBytes), 1+rng.Int64N(100))
			f.storeAndCompare("k")
		},
		"cut and extended": func(f *fixture) {
			f.truncate(rng.Int64N(partBytes))
			f.write(partBytes+rng.Int64N(100), 1)
			f.storeAndCompare("k")
		},
		"cut to one request": func(f *fixture) {
			f.truncate(rng.Int64N(partBytes + 1))
			f.storeAndCompare("k")
		},
		"renamed": func(f *fixture) { f.storeAndCompare("other") },
		"expired": func(f *fixture) {
			w, _ := f.Names()
			f.ok(w.AbortUploads(f.Context(), "", time.Now().Add(time.Hour)))
			f.storeAndCompare("k")
		},
		"spoiled twice": func(f *fixture) {
			f.interferences.Store(2)
			f.storeAndCompare("k")
		},
		"overtaken": func(f *fixture) {
			w, _ := f.Origin()
			_, err := w.Put(f.Context(), "k", io.NewSectionReader(strings.NewReader("x"), 0, 1), "", objstore.Saved{})
			f.ok(err)
			_, err = f.Store(f.Context(), f.file, "k", "")
			if !errors.Is(err, objstore.ErrChanged) || len(f.parts) != 1 {
				f.Errorf("%v after %d more parts, want a conflict after the last part", err, len(f.parts))
			}
		},
		"discarded": func(f *fixture) { f.file.Close() },
		"left to the next process": func(f *fixture) {
			f.ok(f.AbortStreams(f.Context()))
			f.file.Detach()
			f.wantUploads(1)
			f.ok(f.AbortStreams(f.Context()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.write(0, partBytes+1+rng.Int64N(1000))
			<-f.parts
			if status := f.get("/data/k").Code; status != http.StatusNotFound {
				t.Errorf("status %d before the store", status)
			}
			finish(f)
			f.wantUploads(0)
		})
	}
}
