package main

import (
	"archive/tar"
	"bytes"
	"errors"
	"image/jpeg"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/internal/observe/report"
	"github.com/shardwell/shardwell/objstore/s3/s3server"
)

func TestDatasetIsAWebDatasetOfPictures(t *testing.T) {
	file, err := makeFile(t.TempDir(), "imagenet/train-000000.tar", func(f *os.File) error { return writeShard(t.Context(), f, 0) })
	if err != nil {
		t.Fatal(err)
	}
	d := &dataset{shards: []sourceFile{file}}
	defer d.close()
	if n := len(file.data); n < 1<<20 || n > 16<<20 {
		t.Errorf("a shard has %d bytes, want some MB", n)
	}
	extensions := map[string]int{}
	for r := tar.NewReader(bytes.NewReader(file.data)); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		extensions[path.Ext(h.Name)]++
		if path.Ext(h.Name) == ".jpg" {
			if c, err := jpeg.DecodeConfig(r); err != nil || c.Width != pictureWidth || c.Height != pictureHeight {
				t.Errorf("%s: got %+v, %v", h.Name, c, err)
			}
		}
	}
	for _, e := range []string{".jpg", ".cls", ".json"} {
		if extensions[e] != samplesInShard {
			t.Errorf("%d members end in %s, want %d", extensions[e], e, samplesInShard)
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
		{"short", func() []byte { return want[:len(want)-1] }, "2699999 bytes long instead of 2700000"},
		{"long", func() []byte { return append(bytes.Clone(want), 0) }, "2700001 bytes long"},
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
	good := []step{{name: "epoch 1", unique: 100, origin: 109}, {name: "epoch 2", unique: 100}, {name: "checkpoint", unique: 7, origin: 7}}
	if got := violations(good); len(got) != 0 {
		t.Errorf("valid steps: got %q", got)
	}
	good[1].sources = &report.Bytes{Origin: 5}
	if got := violations(good); len(got) != 1 || got[0] != "epoch 2: nodes attribute 5 bytes to the origin" {
		t.Errorf("wrong attribution: got %q", got)
	}
	bad := []step{{name: "epoch 1", unique: 100, origin: 151}, {name: "epoch 2", unique: 100, origin: 1}, {name: "checkpoint", unique: 7, origin: 14}}
	got := strings.Join(violations(bad), "\n")
	want := "epoch 1: the origin sent 151 bytes of 100, 1.51 copies\nepoch 2: the origin sent 1 bytes again\ncheckpoint: the origin sent 14 bytes of 7, 2.00 copies"
	if got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func TestSlowPeerIsReportedButPasses(t *testing.T) {
	steps := []step{{name: "checkpoint", unique: 7, origin: 14, slowPeer: true}}
	var out strings.Builder
	printResults(&out, steps, 3)
	if got := violations(steps); len(got) != 0 || !strings.Contains(out.String(), "checkpoint: a node was too slow") {
		t.Errorf("violations %q, output:\n%s", got, &out)
	}
}

func TestCleanEnviron(t *testing.T) {
	got := cleanEnviron([]string{"PATH=/bin", "SHARDWELL_BIND=x", "AWS_PROFILE=y", "http_proxy=z", "HTTP_PROXY=z", "HOME=/"})
	if want := "PATH=/bin HOME=/"; strings.Join(got, " ") != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A download that was counted late would be charged to the next step.
func TestDownloadIsCountedBeforeItsHandlerReturns(t *testing.T) {
	const size = 1 << 20
	stalled, resume := io.Pipe()
	counter := s3server.NewCounter(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", strconv.Itoa(size))
		_, _ = io.CopyN(w, io.MultiReader(bytes.NewReader(make([]byte, size)), stalled), size+1)
	}))
	server := httptest.NewServer(simulateLink(counter))
	defer server.Close()
	defer resume.Close()
	if err := download(t.Context(), server.URL+"/bucket/key", io.Discard); err != nil {
		t.Fatal(err)
	}
	if got := counter.Bytes.Load(); got != size {
		t.Errorf("counted %d bytes, want %d", got, size)
	}
}
