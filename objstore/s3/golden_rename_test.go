package s3_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/s3"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// restoreGoldenRename returns a bucket in which version 0.8 (commit 0d469b0a) was interrupted after the first copy
// from run/tmp/ to run/step-2/. Never regenerate the file.
func restoreGoldenRename(t *testing.T) standIn {
	text, err := os.ReadFile("testdata/0.8/unfinished-rename.json")
	check(t, err)
	var objects []struct {
		Key, Content string
		Metadata     map[string]string
	}
	check(t, json.Unmarshal(text, &objects))
	server := newStandIn(t, s3test.Dialects()["aws"], nil)
	front := httptest.NewServer(server.handler)
	t.Cleanup(front.Close)
	server.store = newStore(t, s3.Config{
		Endpoint: "http://" + s3test.Domain, Proxy: front.URL, StallTimeout: time.Minute,
		TrustETags: true, // otherwise the versions would have the time of this run
	})
	cfg := retryFor(time.Minute)
	cfg.Gate = eagerGate{}
	server.writer = server.store.Writer(cfg)
	for _, o := range objects {
		url := "http://data." + s3test.Domain + "/" + o.Key
		put := httptest.NewRequestWithContext(t.Context(), http.MethodPut, url, strings.NewReader(o.Content))
		put.Header.Set("Content-Length", fmt.Sprint(len(o.Content)))
		for name, value := range o.Metadata {
			put.Header.Set(name, value)
		}
		response := httptest.NewRecorder()
		server.handler.ServeHTTP(response, put)
		if response.Code != http.StatusOK {
			t.Fatalf("put %s: %s", o.Key, response.Body)
		}
	}
	return server
}

func wantVisibleKeys(t *testing.T, list objstore.ListFunc, want string) {
	t.Helper()
	page, err := list(t.Context(), objstore.ListRequest{})
	check(t, err)
	var keys []string
	for _, info := range page.Objects {
		if !objstore.IsTransient(info.Key) {
			keys = append(keys, info.Key)
		}
	}
	if got := strings.Join(keys, " "); got != want {
		t.Errorf("the listing has %s, want %s", got, want)
	}
}

func TestGoldenRenameIsHiddenAndCleared(t *testing.T) {
	const sources = "run/tmp/done run/tmp/weights"
	server := restoreGoldenRename(t)
	list := server.store.List
	wantVisibleKeys(t, list, "run/step-2/done "+sources)
	wantVisibleKeys(t, objstore.HideArriving(objstore.Bucket{}, list, list), sources)
	check(t, server.probed(t).ClearArrival(t.Context(), "run/step-2/", objstoretest.Unguarded))
	wantVisibleKeys(t, list, sources)
}

func TestGoldenRenameIsFinished(t *testing.T) {
	server := restoreGoldenRename(t)
	_, err := server.probed(t).MoveDir(t.Context(), "run/tmp/", "run/step-2/", objstoretest.Unguarded)
	check(t, err)
	list := objstore.HideArriving(objstore.Bucket{}, server.store.List, server.store.List)
	wantVisibleKeys(t, list, "run/step-2/ run/step-2/done run/step-2/weights")
}
