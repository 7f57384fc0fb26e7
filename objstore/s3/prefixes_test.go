package s3_test

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
)

type storeMetadata struct {
	objstore.Metadata
	store objstore.Store
}

func (m storeMetadata) List(ctx context.Context, _ objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	page, err := m.store.List(ctx, req)
	return page, 0, err
}

// The responses are those of MinIO after gone/sub/file has been deleted from a versioned bucket.
func TestDeletedPrefixesAreOmitted(t *testing.T) {
	for _, c := range []struct {
		server, status string
		want           bool
	}{{"MinIO", "Enabled", true}, {"MinIO", "Suspended", true}, {"MinIO", "", false}, {"AmazonS3", "Enabled", false}} {
		f := serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Server", c.server)
			switch query := r.URL.Query(); {
			case query.Has("versioning"):
				fmt.Fprintf(w, "<VersioningConfiguration><Status>%s</Status></VersioningConfiguration>", c.status)
			case query.Has("delimiter"):
				page(w, prefix("gone/")+prefix("live/"))
			case query.Get("prefix") == "live/":
				page(w, entry("live/file"))
			default:
				page(w, "")
			}
		})
		s := newStore(t, s3.Config{Endpoint: f.URL})
		m := objstore.WithLivePrefixes(storeMetadata{store: s}, objstore.Capabilities{objstore.LivePrefixes: objstore.Unenforced})
		listed, _, err := m.List(t.Context(), objstore.Query{}, objstore.ListRequest{Delimiter: "/"})
		if err != nil || !slices.Equal(listed.Prefixes, []string{"live/"}) {
			t.Errorf("listed %q, %v", listed.Prefixes, err)
		}
		if got := s.Writer(retryFor(time.Minute)).ListsDeletedPrefixes(t.Context()); got != c.want {
			t.Errorf("%+v: the server lists deleted prefixes: %t", c, got)
		}
	}
}
