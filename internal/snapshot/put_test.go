package snapshot

import (
	"errors"
	"io"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
	"github.com/shardwell/shardwell/objstore/writer"
)

func TestManifestsOnServersThatRefuseStandardConditions(t *testing.T) {
	dialects := s3test.Dialects()
	dialects["versioned"] = s3test.Dialect{Put: dialects["aws"].Put, DeletedKeysExist: true}
	for _, name := range []string{"ceph", "oss", "versioned"} {
		origin, err := s3test.NewStore(t.TempDir(), "data")
		if err != nil {
			t.Fatal(err)
		}
		server := httptest.NewServer(origin.Speaking(dialects[name]))
		defer server.Close()
		store, err := s3.New(s3.Config{
			Endpoint: "http://" + s3test.Domain, Proxy: server.URL, Bucket: "data",
			Credentials: s3.Credentials{Source: s3.SourceAnonymous},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		w := store.Writer(writer.Config{Timeout: time.Minute, Stats: new(objstore.WriteStats)})
		put := func(text, previous string) error {
			content := io.NewSectionReader(strings.NewReader(text), 0, int64(len(text)))
			return putManifest(t.Context(), w, "s/v1", content, previous)
		}
		createErr := put("first", "")
		first, headErr := store.Head(t.Context(), "s/v1")
		if err := errors.Join(createErr, headErr, put("second", first.ETag)); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		for _, outdated := range []string{"", first.ETag} {
			if err := put("third", outdated); !errors.Is(err, objstore.ErrChanged) {
				t.Errorf("%s: write over version %q: %v, want ErrChanged", name, outdated, err)
			}
		}
		if err := errors.Join(w.Delete(t.Context(), "s/v1", "", objstore.AnyObject), put("again", "")); err != nil {
			t.Errorf("%s: after a deletion: %v", name, err)
		}
	}
}
