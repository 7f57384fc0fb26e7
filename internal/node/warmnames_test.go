package node

import (
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/control"
	"github.com/shardwell/shardwell/internal/warm"
)

// warmUpList warms up what a list names.
func (r *running) warmUpList(t *testing.T, names ...string) warm.Record {
	t.Helper()
	list := zip(t, strings.Join(names, "\n"))
	sum := sha256.Sum256(list)
	spec := warm.Spec{ListSum: hex.EncodeToString(sum[:]), ListBytes: int64(len(list))}
	rec, _, err := r.StartWarm(t.Context(), control.WarmRequest{Spec: spec, List: list})
	if err != nil {
		t.Fatal(err)
	}
	return r.follow(t, rec.ID)
}

// A name that the origin does not take, or has no answer for, is missing, and the others come all the same. An origin that
// takes none, or answers nothing, is an error.
func TestWarmUpOfOddNames(t *testing.T) {
	t.Parallel()
	o := newOrigin(t, map[string][]byte{"a": randomBytes(1000, 1)})
	proxy := proxyTo(t, o)
	var status atomic.Int64 // of all answers; 0: only odd names are refused
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch at := r.URL.String(); {
		case status.Load() != 0:
			w.WriteHeader(int(status.Load()))
		case strings.Contains(at, "odd"):
			w.WriteHeader(http.StatusBadRequest)
		case strings.Contains(at, "broken"):
			w.WriteHeader(http.StatusInternalServerError)
		default:
			proxy.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(front.Close)
	nodes := startCluster(t, front.URL, 2, func(_ int, cfg *config.Config) { cfg.OriginTimeout = config.Duration(time.Second) })
	for _, names := range [][]string{
		{"s3://data/odd", "s3://data/odd/dir/"},
		{"s3://data/t/\xff", "s3://data/t/\xfe"},
		{"s3://data/broken", "s3://data/broken/dir/"},
		{"s3://data/broken/1", "s3://data/broken/2", "s3://data/broken/3", "s3://data/broken/4", "s3://data/broken/5"},
	} {
		rec := nodes[0].warmUpList(t, append(names, "s3://data/a")...)
		if rec.State != warm.Partly || rec.Counts[warm.Other] != int64(len(names)) || rec.Lost() != int64(len(names)) || rec.Progress.DoneBytes != 1000 || rec.Missing[0].Detail == "" {
			t.Errorf("%q: %+v", names, rec)
		}
	}
	for _, all := range []int64{http.StatusBadRequest, http.StatusInternalServerError} {
		status.Store(all)
		if rec := nodes[0].warmUp(t, warm.Spec{Sources: []string{"s3://data/b"}}); rec.State != warm.Failed {
			t.Errorf("of an origin that answers all with %d: %+v", all, rec)
		}
	}
}
