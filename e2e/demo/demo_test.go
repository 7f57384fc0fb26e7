package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// An epoch reads each shard once, and all accelerators wait for one late worker.
func TestEpochWaitsForTheSlowestWorker(t *testing.T) {
	shards := make([]sourceFile, shardCount)
	for i := range shards {
		shards[i] = sourceFile{key: strconv.Itoa(i), data: bytes.Repeat([]byte{byte(i)}, 100+i)}
	}
	for _, nodes := range []int{nodeCount, nodeCount - 1} {
		for worker := range nodes * workersPerNode {
			synctest.Test(t, func(t *testing.T) {
				late := shards[worker*shardCount/nodes/workersPerNode]
				var opened atomic.Int64
				open := func(_ context.Context, _ int, f sourceFile) (io.ReadCloser, error) {
					if f.key == late.key {
						time.Sleep(time.Second)
					}
					opened.Add(int64(len(f.data)))
					return io.NopCloser(bytes.NewReader(f.data)), nil
				}
				got, err := epoch(t.Context(), open, nodes, shards)
				want := result{
					computed:  shardCount * batchesPerShard * stepTime / time.Duration(nodes),
					waited:    time.Second - time.Duration(worker%workersPerNode)*stepTime,
					dataBytes: opened.Load(),
				}
				if err != nil || got != want {
					t.Errorf("%d nodes, worker %d: got %+v, %v; want %+v", nodes, worker, got, err, want)
				}
			})
		}
	}
}

// The server responds only once a full window of requests has arrived.
func TestDirectJobReadsParallelRanges(t *testing.T) {
	for _, size := range []int64{parallelRanges * rangeBytes, 9*rangeBytes + 1} {
		data, _ := io.ReadAll(io.LimitReader(noise(0), size))
		var requests atomic.Int64
		full := make(chan struct{})
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if requests.Add(1) == parallelRanges {
				close(full)
			}
			select {
			case <-full:
				http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
			case <-time.After(time.Minute):
				w.WriteHeader(http.StatusRequestTimeout)
			}
		}))
		defer server.Close()
		if _, err := restore(t.Context(), directJob(server.URL, nil).open, 1, sourceFile{data: data}); err != nil {
			t.Errorf("%d bytes: %v", size, err)
		}
	}
}

func TestCompare(t *testing.T) {
	want := bytes.Repeat([]byte("shardwell"), 300_000) // larger than one read
	file := filepath.Join(t.TempDir(), "f")
	for _, c := range []struct {
		name  string
		got   func() []byte
		error string
	}{
		{"equal", func() []byte { return want }, ""},
		{"one byte", func() []byte { b := bytes.Clone(want); b[2_000_000]++; return b }, "at byte 2000000"},
		{"short", func() []byte { return want[:len(want)-1] }, "at byte 2699999"},
		{"long", func() []byte { return append(bytes.Clone(want), 0) }, "at byte 2700000"},
	} {
		if err := os.WriteFile(file, c.got(), 0o600); err != nil {
			t.Fatal(err)
		}
		err := compare(t.Context(), file, want)
		switch {
		case c.error == "" && err != nil:
			t.Errorf("%s: %v", c.name, err)
		case c.error != "" && (!errors.Is(err, errDiffers) || !strings.Contains(err.Error(), c.error)):
			t.Errorf("%s: got %v, want %q", c.name, err, c.error)
		}
	}
}

func TestViolations(t *testing.T) {
	got := violations([]result{
		{phase: phases[0], dataBytes: 100, originBytes: 109, waited: time.Hour},
		{phase: phases[1], dataBytes: 100, originBytes: 75},
		{phase: phases[2], dataBytes: 7, originBytes: 14},
	})
	want := []string{
		"epoch 2: the origin sent 0.75 copies of the data",
		"node lost, restore: the origin sent 2.00 copies of the data",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCleanEnviron(t *testing.T) {
	got := cleanEnviron([]string{"PATH=/bin", "SHARDWELL_BIND=x", "AWS_PROFILE=y", "http_proxy=z", "HTTP_PROXY=z", "HOME=/"})
	if want := "PATH=/bin HOME=/"; strings.Join(got, " ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A download that was counted late would be charged to the next phase.
func TestDownloadIsCountedBeforeItsHandlerReturns(t *testing.T) {
	const size = 1 << 20
	stalled, resume := io.Pipe()
	counter := s3test.NewCounter(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(size))
		_, _ = io.CopyN(w, io.MultiReader(bytes.NewReader(make([]byte, size)), stalled), size+1)
	}))
	server := httptest.NewServer(simulateLink(counter, linkBytesPerSecond))
	defer server.Close()
	defer resume.Close()
	if err := download(t.Context(), server.URL+"/bucket/key", io.Discard); err != nil {
		t.Fatal(err)
	}
	if got := counter.Bytes.Load(); got != size {
		t.Errorf("counted %d bytes, want %d", got, size)
	}
}
