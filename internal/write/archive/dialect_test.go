package archive

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
	"github.com/shardwell/shardwell/objstore/s3/s3server"
)

// An archive needs no conditional writes. A mount that could not probe it finds their form later.
func TestDialects(t *testing.T) {
	shorttest.Skip(t)
	for name, dialect := range s3server.Dialects() {
		for _, isDownAtMount := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/", isDownAtMount), func(t *testing.T) {
				t.Parallel()
				testDialect(t, dialect, isDownAtMount)
			})
		}
	}
}

func testDialect(t *testing.T, dialect s3server.Dialect, isDownAtMount bool) {
	w := newWorld(t, tempDir(t), 1)
	objects, err := s3server.NewStore(tempDir(t), "bucket")
	w.ok(err)
	var isDown atomic.Bool
	handler := objects.Speaking(dialect)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isDown.Load() {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		handler.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	w.server, err = s3.New(s3.Config{
		Endpoint: "http://" + s3server.Domain, Proxy: server.URL, Bucket: "bucket", Region: "us-east-1",
		Addressing: "virtual", Credentials: s3.Credentials{Source: s3.SourceAnonymous},
	})
	w.ok(err)
	t.Cleanup(w.server.Close)
	n := w.mount()
	if isDownAtMount {
		n.kill()
		isDown.Store(true)
		n = w.mount()
		isDown.Store(false)
	}
	for i := range 2 {
		n.mkdir("tmp")
		n.save("tmp/model", contentOf(1, 2*i))
		n.save(fmt.Sprint("tmp/pruned", i), "scratch")
		n.unlink(fmt.Sprint("tmp/pruned", i))
		n.renameDir("tmp", fmt.Sprint(i))
		n.rename(fmt.Sprint(i, "/model"), fmt.Sprint("model", i))
		n.save("latest", fmt.Sprint(i))
	}
	n.rename("model1", "model0")
	for p := n.progress(); p.Changes > 0; p = n.progress() {
		if p.Error+p.Fatal != "" {
			t.Fatalf("progress = %+v", p)
		}
		time.Sleep(10 * time.Millisecond)
	}
	want := map[string]string{"0/pruned0": "scratch", "1/pruned1": "scratch", "model0": contentOf(1, 2), "latest": "1"}
	if got := w.serverContent(); !maps.Equal(got, want) {
		t.Errorf("the archive has %s", describe(got))
	}
}

func (w *world) serverContent() map[string]string {
	page, err := w.server.List(w.Context(), objstore.ListRequest{Prefix: bucketPrefix})
	w.ok(err)
	content := make(map[string]string)
	for _, o := range page.Objects {
		if strings.Contains(o.Key, objstore.TempPrefix) {
			continue // of a probe that has timed out
		}
		body, err := w.server.Get(w.Context(), o.Key, o.ETag, 0, o.Size)
		w.ok(err)
		data, err := io.ReadAll(body)
		w.ok(err)
		w.ok(body.Close())
		content[strings.TrimPrefix(o.Key, bucketPrefix)] = string(data)
	}
	return content
}
