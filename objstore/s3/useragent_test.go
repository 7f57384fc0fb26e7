package s3_test

import (
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

func TestUserAgentMarksTestDownloads(t *testing.T) {
	var marked atomic.Bool
	s := newStandIn(t, s3test.Dialect{}, func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		marked.Store(strings.HasSuffix(r.UserAgent(), " (test)"))
		w.WriteHeader(http.StatusNotFound)
	})
	_, err := s.store.Get(objstore.AsTestDownload(t.Context()), "key", "tag", 0, 1)
	if !marked.Load() {
		t.Errorf("a test download was not marked; its error is %v", err)
	}
	_, err = s.store.Get(t.Context(), "key", "tag", 0, 1)
	if marked.Load() {
		t.Errorf("an ordinary download was marked; its error is %v", err)
	}
}
