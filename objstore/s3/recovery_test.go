package s3_test

import (
	"context"
	"encoding/pem"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// Ceph answers the completion of an upload that has ended with status 500, as it does during a fault.
func TestCompletionWithStatus500(t *testing.T) {
	for _, state := range []string{"aborted", "completed", "open"} {
		var failing atomic.Bool
		intercept := func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method == http.MethodPost && failing.Load() {
				writeError(w, 500, "InternalError", "")
			} else {
				next.ServeHTTP(w, r)
			}
		}
		w := newStandIn(t, s3test.Dialects()["ceph"], intercept).writer
		open := func() io.ReaderAt { return strings.NewReader("x") }
		token, err := w.Prepare(t.Context(), objstore.Upload{Key: "key", Size: 1, Open: open})
		check(t, err)
		switch state {
		case "aborted":
			err = w.Abort(t.Context(), "key", token)
		case "completed":
			_, err = w.Complete(t.Context(), "key", token, "")
		}
		check(t, err)
		failing.Store(true)
		_, err = w.Complete(t.Context(), "key", token, "")
		if (err == nil) != (state == "completed") || errors.Is(err, objstore.ErrInvalid) != (state == "aborted") {
			t.Errorf("Complete of an upload that is %s: %v", state, err)
		}
	}
}

// A reset shows that the kernel has discarded what it had not delivered. After a normal close, it would go on
// sending a request that the server applies whenever it arrives.
func TestAbandonedRequestWithoutConditionIsReset(t *testing.T) {
	for _, scheme := range []string{"http", "https"} {
		ctx, abandon := context.WithCancel(t.Context())
		defer abandon()
		ended := make(chan error, 1)
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodHead {
				w.Header().Set("ETag", `"v"`)
				w.Header().Set("Content-Length", "1")
				w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
				return
			}
			conn, _, err := http.NewResponseController(w).Hijack()
			abandon()
			if err == nil {
				_, err = conn.Read(make([]byte, 1))
				_ = conn.Close() // nothing was written
			}
			ended <- err
		}))
		defer server.Close()
		cfg := s3.Config{StallTimeout: time.Minute}
		if scheme == "https" {
			server.StartTLS()
			cfg.CAFile = filepath.Join(t.TempDir(), "ca.pem")
			ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
			check(t, os.WriteFile(cfg.CAFile, ca, 0o600))
		} else {
			server.Start()
		}
		cfg.Endpoint = server.URL
		w := newStore(t, cfg).Writer(retryFor(time.Minute))
		err := w.Using(objstore.Capabilities{objstore.DeleteVersion: objstore.Unenforced}).Delete(ctx, "key", "v", objstore.AnyObject)
		if ctx.Err() == nil {
			t.Fatalf("%s: Delete sent no request: %v", scheme, err)
		}
		if err := <-ended; !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("%s: the connection ended with %v, want a reset", scheme, err)
		}
	}
}

// withFormsOf is a writer that offers the forms of another one.
type withFormsOf struct {
	*s3.Writer
	other *s3.Writer
}

func (w withFormsOf) Forms(condition string) []string { return w.other.Forms(condition) }

func (w withFormsOf) Using(c objstore.Capabilities) objstore.Publisher {
	return withFormsOf{w.Writer.Using(c).(*s3.Writer), w.other}
}

// The forms of Amazon S3 are known, so its probe is short.
func TestWritesOfProbe(t *testing.T) {
	var results []objstore.Capabilities
	for endpoint, want := range map[string]int64{"": 13, "https://s3.example.com": 57} {
		var writes atomic.Int64
		s := newStandIn(t, s3test.Dialects()["aws"], func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			if r.Method != http.MethodGet && r.Method != http.MethodHead {
				writes.Add(1)
			}
			next.ServeHTTP(w, r)
		})
		named := newStore(t, s3.Config{Endpoint: endpoint}).Writer(retryFor(time.Minute))
		found, err := objstore.Probe(t.Context(), withFormsOf{s.writer, named}, objstore.ProbeOptions{})
		if err != nil || writes.Load() != want {
			t.Errorf("endpoint %q: %d writes, %v; want %d", endpoint, writes.Load(), err, want)
		}
		results = append(results, found)
	}
	if !maps.Equal(results[0], results[1]) {
		t.Errorf("the assumed and the tested capabilities differ: %q", results)
	}
}
