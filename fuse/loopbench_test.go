package fuse

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/prefetch"
)

// oneFile is a baseline file system for go-fuse's Server.
type oneFile struct {
	gofuse.RawFileSystem
	data []byte
}

const oneFileID = 2

func (f *oneFile) attr(id uint64, out *gofuse.Attr) {
	out.Ino, out.Nlink = id, 1
	out.Mode = unix.S_IFDIR | 0o555
	if id == oneFileID {
		out.Mode, out.Size = unix.S_IFREG|0o444, uint64(len(f.data))
	}
}

func (f *oneFile) Lookup(_ <-chan struct{}, _ *gofuse.InHeader, name string, out *gofuse.EntryOut) gofuse.Status {
	if name != "f" {
		return gofuse.ENOENT
	}
	out.NodeId = oneFileID
	out.SetEntryTimeout(time.Hour)
	out.SetAttrTimeout(time.Hour)
	f.attr(oneFileID, &out.Attr)
	return gofuse.OK
}

func (f *oneFile) GetAttr(_ <-chan struct{}, in *gofuse.GetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	out.SetTimeout(time.Hour)
	f.attr(in.NodeId, &out.Attr)
	return gofuse.OK
}

func (f *oneFile) Open(_ <-chan struct{}, _ *gofuse.OpenIn, out *gofuse.OpenOut) gofuse.Status {
	out.OpenFlags = gofuse.FOPEN_KEEP_CACHE | gofuse.FOPEN_NOFLUSH
	return gofuse.OK
}

// Read copies the data, as a Session must.
func (f *oneFile) Read(_ <-chan struct{}, in *gofuse.ReadIn, buf []byte) (gofuse.ReadResult, gofuse.Status) {
	n := copy(buf[:in.Size], f.data[min(int(in.Offset), len(f.data)):])
	return gofuse.ReadResultData(buf[:n]), gofuse.OK
}

// serveOneFile mounts a oneFile with the request sizes of a Session.
func serveOneFile(b *testing.B, data []byte) string {
	dir := b.TempDir()
	srv, err := gofuse.NewServer(&oneFile{gofuse.NewDefaultRawFileSystem(), data}, dir, &gofuse.MountOptions{
		DirectMount: true, MaxWrite: kernel.MaxReplyBytes, MaxReadAhead: kernel.MaxReplyBytes, MaxBackground: kernel.MaxBackgroundRequests, ExplicitDataCacheControl: true,
	})
	if err != nil {
		b.Skipf("mount: %v", err)
	}
	go srv.Serve()
	if err := srv.WaitMount(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		if err := srv.Unmount(); err != nil {
			b.Error(err)
		}
	})
	path := "/sys/class/bdi/" + deviceOf(dir) + "/read_ahead_kb"
	if err := os.WriteFile(path, fmt.Append(nil, prefetch.Auto.KernelReadahead("f", false)>>10), 0); err != nil {
		b.Fatal(err)
	}
	return filepath.Join(dir, "f")
}

// rateOf returns the uncached sequential read rate of a file in MiB/s.
func rateOf(b *testing.B, path string, size int64) float64 {
	fd, err := unix.Open(path, unix.O_RDONLY, 0)
	if err != nil {
		b.Fatal(err)
	}
	defer unix.Close(fd)
	_ = unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED)
	buf := make([]byte, 1<<20)
	start := time.Now()
	for off := int64(0); off < size; off += int64(len(buf)) {
		if n, err := unix.Pread(fd, buf, off); n != len(buf) || err != nil {
			b.Fatalf("read at %d: %d, %v", off, n, err)
		}
	}
	return float64(size>>20) / time.Since(start).Seconds()
}

// BenchmarkLoopFigures compares the read throughput of a Session and go-fuse's Server.
func BenchmarkLoopFigures(b *testing.B) {
	const pairs, passes = 15, 4
	data := randomBytes(64<<20, 3)
	o := newOrigin()
	o.put("f", data)
	m := mount(b, o, nil)
	paths := [2]string{m.path("f"), serveOneFile(b, data)}
	for b.Loop() {
		var ratios []float64
		var rates [2][]float64
		for pair := range pairs {
			for turn := range 2 {
				which := (pair + turn) % 2
				var best []float64
				for range passes {
					best = append(best, rateOf(b, paths[which], int64(len(data))))
				}
				slices.Sort(best)
				rates[which] = append(rates[which], best[passes/2])
			}
			ratios = append(ratios, rates[0][pair]/rates[1][pair])
		}
		sorted := slices.Sorted(slices.Values(ratios))
		// The 4th and 12th of 15 samples are a 96% confidence interval for the median (sign test).
		line, err := json.Marshal(map[string]any{
			"measure": "loop_vs_server", "value": sorted[pairs/2], "samples": ratios,
			"evidence": map[string]any{"interval": []float64{sorted[3], sorted[pairs-4]}, "loopMiBps": rates[0], "serverMiBps": rates[1]},
			"detail":   "throughput of buffered sequential reads of 64 MiB from memory, relative to go-fuse's Server, 15 alternating pairs; target 0.95",
		})
		if err != nil {
			b.Fatal(err)
		}
		fmt.Println(string(line))
	}
}
