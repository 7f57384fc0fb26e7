package archive

import (
	"fmt"
	"io"
	"maps"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// An archive needs no conditional writes, and a second copier recognizes the objects of the first.
func TestDialects(t *testing.T) {
	shorttest.Skip(t)
	var group sync.WaitGroup // the passes mostly wait, so they need not take turns
	for name, dialect := range s3test.Dialects() {
		group.Go(func() { t.Run(name, func(t *testing.T) { testDialect(t, dialect) }) })
	}
	group.Wait()
}

func testDialect(t *testing.T, dialect s3test.Dialect) {
	w := newWorld(t, 1)
	objects, err := s3test.NewStore(tempDir(t), "bucket")
	w.ok(err)
	server := httptest.NewServer(objects.Speaking(dialect))
	t.Cleanup(server.Close)
	w.server, err = s3.New(s3.Config{
		Endpoint: "http://" + s3test.Domain, Proxy: server.URL, Bucket: "bucket", Region: "us-east-1",
		Addressing: "virtual", Credentials: s3.Credentials{Source: s3.SourceAnonymous},
	})
	w.ok(err)
	t.Cleanup(w.server.Close)
	m := w.newMirror()
	m.capabilities, err = m.access.probe(t.Context(), m.origins)
	w.ok(err)
	for i := range 2 {
		w.save(fmt.Sprint("model", i), large)
		w.save("latest", fmt.Sprint(i))
		_, err := m.pass(t.Context())
		w.ok(err)
	}
	if differs, err := w.newMirror().compare(t.Context()); differs || err != nil {
		t.Errorf("compare = %t, %v", differs, err)
	}
	want := map[string]string{"model0": large, "model1": large, "latest": "1"}
	got := w.serverContent()
	delete(got, listName)
	if !maps.Equal(got, want) {
		t.Errorf("the archive has %s", describe(got))
	}
}

func (w *world) serverContent() map[string]string {
	page, err := w.server.List(w.Context(), objstore.ListRequest{Prefix: bucketPrefix})
	w.ok(err)
	content := make(map[string]string)
	for _, o := range page.Objects {
		body, err := w.server.Get(w.Context(), o.Key, o.ETag, 0, o.Size)
		w.ok(err)
		data, err := io.ReadAll(body)
		w.ok(err)
		w.ok(body.Close())
		content[strings.TrimPrefix(o.Key, bucketPrefix)] = string(data)
	}
	return content
}
