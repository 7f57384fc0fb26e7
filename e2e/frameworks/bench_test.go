//go:build frameworks

package frameworks

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/e2e/origin"
)

// download copies an object into dir with 32 parallel range requests of 8 MiB.
func (r rig) download(t testing.TB, key, dir string) {
	const part = 8 << 20
	info, err := os.Stat(filepath.Join(r.local, key))
	must(t, err)
	out, err := os.Create(filepath.Join(dir, key))
	must(t, err)
	defer out.Close()
	client := &http.Client{Transport: &http.Transport{DialContext: r.Nodes[0].Host.Dial, MaxIdleConnsPerHost: 32}}
	defer client.CloseIdleConnections()
	var group errgroup.Group
	group.SetLimit(32)
	for off := int64(0); off < info.Size(); off += part {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, r.Origin.Endpoint()+"/data/"+key, nil)
		must(t, err)
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", off, off+part-1))
		group.Go(func() error {
			resp, err := client.Do(req)
			if err != nil {
				return err
			}
			defer resp.Body.Close()
			_, err = io.CopyBuffer(io.NewOffsetWriter(out, off), resp.Body, make([]byte, 256<<10))
			return err
		})
	}
	must(t, group.Wait())
}

// BenchmarkFromPretrained loads gpt2 and runs a forward pass, from a cold mount and after a download.
func BenchmarkFromPretrained(b *testing.B) {
	for _, mode := range []string{"auto", "whole"} {
		for _, rate := range []int64{1, 4, 10, 20, 80} {
			b.Run(fmt.Sprintf("%s/%dMBps", mode, rate), func(b *testing.B) {
				r, copied := start(b, env("gpt2")), b.TempDir()
				r.Origin.SetProfile(origin.Profile{Rate: rate * 1e6, FirstByte: 30 * time.Millisecond})
				begin := time.Now()
				r.download(b, "config.json", copied)
				r.download(b, "model.safetensors", copied)
				download := time.Since(begin).Seconds()
				want := run(b, "from_pretrained", copied)

				dir, err := r.Nodes[0].Mount("s3://data", "--prefetch", mode)
				must(b, err)
				r.Origin.Reset()
				got := run(b, "from_pretrained", dir)
				if got.Checksum != want.Checksum {
					b.Error("the logits differ")
				}
				report("from_pretrained_vs_download", (download+want.Seconds)/got.Seconds,
					"--prefetch %s, %d MB/s per response: %.2f s against %.2f + %.2f s; peak %d requests; %v",
					mode, rate, got.Seconds, download, want.Seconds, r.Origin.Peak(), r.Origin.Requests())
			})
		}
	}
}

// BenchmarkSiblingCheckpoints loads one of five checkpoints and leaves the mount idle.
func BenchmarkSiblingCheckpoints(b *testing.B) {
	local := b.TempDir()
	run(b, "generate", local)
	r := start(b, local)
	dir, err := r.Nodes[0].Mount("s3://data")
	must(b, err)
	run(b, "one_checkpoint", dir)
	const idle = 40 * time.Second // twice the delay before background fill starts
	time.Sleep(idle)
	others := r.Origin.Requests().Where(func(r origin.Request) bool { return !strings.HasPrefix(r.Key, "run/step-300/") })
	report("sibling_checkpoint_bytes", float64(others.Bytes()), "after %v idle", idle)
}
