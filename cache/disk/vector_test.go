package disk

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func newTestArena(t *testing.T) *mem.Arena {
	arena, err := mem.New(testBlock, 64*retainDivisor*testBlock)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := arena.Close(); err != nil {
			t.Error(err)
		}
	})
	return arena
}

// inArena returns copies of blocks in buffers that last until the end of the test.
func inArena(t *testing.T, arena *mem.Arena, blocks []chunk.Block) []chunk.Block {
	blocks = slices.Clone(blocks)
	for i, b := range blocks {
		buf := arena.TryGet()
		t.Cleanup(func() { arena.Put(buf) })
		blocks[i].Data = buf[:copy(buf, b.Data)]
	}
	return blocks
}

// Direct and buffered writes can be mixed, also where O_DIRECT is unusable, and ReadRun verifies them.
func TestPutDirectAndReadRun(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for _, mode := range []string{"aligned", "unaligned", "timeouts", "timeouts without arena", "no vectors"} {
		t.Run(mode, func(t *testing.T) {
			arena := newTestArena(t)
			c := newContent("k", 23*testBlock+rng.IntN(testBlock))
			blocks := inArena(t, arena, c.blocks(small))
			cfg := testConfig(t.TempDir())
			switch mode {
			case "unaligned":
				for i, b := range blocks {
					blocks[i].Data = append([]byte{0}, b.Data...)[1:]
				}
			case "timeouts":
				cfg.CallTimeout, cfg.Arena = time.Minute, arena
			case "timeouts without arena":
				cfg.CallTimeout = time.Minute
			case "no vectors":
				cfg.FS = &faultFS{FS: OS{}}
			}
			d := openDir(t, cfg)
			f := c.acquire(t, d)
			defer f.Release()
			for f.PresentBlocks() < f.Blocks() {
				first := rng.IntN(len(blocks))
				run := blocks[first:min(len(blocks), first+1+rng.IntN(6))]
				if err := []func([]chunk.Block) error{f.PutDirect, f.PutDirect, f.PutRun}[rng.IntN(3)](run); err != nil {
					t.Fatal(err)
				}
			}
			c.check(t, f)
			checkAccounting(t, d)
			got := inArena(t, arena, blocks)
			for i := range got {
				clear(got[i].Data)
				got[i].CRC = 0
			}
			same := func(a, b chunk.Block) bool { return a.CRC == b.CRC && bytes.Equal(a.Data, b.Data) }
			if err := f.ReadRun(got); err != nil || !slices.EqualFunc(got, blocks, same) {
				t.Errorf("ReadRun returned %v, or wrong blocks", err)
			}
			flipData(t, d, c, rng.Int64N(c.obj.Size))
			if err := f.ReadRun(got); !errors.Is(err, errChecksum) {
				t.Errorf("ReadRun of a damaged file returned %v", err)
			}
		})
	}
}

func TestPutDirectBypassesPageCache(t *testing.T) {
	cfg := testConfig(t.TempDir())
	var st unix.Statfs_t
	if err := unix.Statfs(cfg.Path, &st); err != nil || st.Type == unix.TMPFS_MAGIC {
		machinetest.Skip(t, "TMPDIR on a disk")
	}
	cfg.CallTimeout, cfg.Arena = time.Minute, newTestArena(t)
	c := newContent("k", 4*testBlock)
	f := c.acquire(t, openDir(t, cfg))
	defer f.Release()
	if err := f.PutDirect(inArena(t, cfg.Arena, c.blocks(small))); err != nil {
		t.Fatal(err)
	}
	mapping, err := unix.Mmap(int(f.stored.Load().data.OS().Fd()), 0, len(c.data), unix.PROT_READ, unix.MAP_SHARED)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Munmap(mapping)
	resident := make([]byte, len(mapping)/os.Getpagesize())
	_, _, errno := unix.Syscall(unix.SYS_MINCORE,
		uintptr(unsafe.Pointer(&mapping[0])), uintptr(len(mapping)), uintptr(unsafe.Pointer(&resident[0])))
	if errno != 0 || slices.Contains(resident, 1) {
		t.Errorf("resident pages: %v, error %v", resident, errno)
	}
}

func TestTransferAllResumesShortTransfers(t *testing.T) {
	want := []byte("the quick brown fox")
	for limit := 1; limit <= len(want); limit++ {
		got := make([]byte, len(want))
		write := func(_ int, bufs [][]byte, off int64) (int, error) {
			all := slices.Concat(bufs...)
			return copy(got[off:], all[:min(limit, len(all))]), nil
		}
		if err := transferAll(write, 0, [][]byte{want[:4], want[4:5], want[5:]}, 0); err != nil || !bytes.Equal(got, want) {
			t.Errorf("%d bytes per call: wrote %q, error %v", limit, got, err)
		}
	}
}

// A stalledVectorFile delays vectored calls until resume is closed.
type stalledVectorFile struct {
	FSFile
	resume chan struct{}
}

func (f stalledVectorFile) readVector([][]byte, int64) error  { <-f.resume; return nil }
func (f stalledVectorFile) writeDirect([][]byte, int64) error { <-f.resume; return nil }

// The buffers of an abandoned read are not reused while the disk can still write to them.
func TestAbandonedVectorReadKeepsBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		arena := newTestArena(t)
		g, err := newTimeoutFS(OS{}, time.Second, arena, testBlock, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer g.close()
		file := stalledVectorFile{resume: make(chan struct{})}
		bufs := [][]byte{arena.TryGet(), arena.TryGet()}
		if err := g.wrap(file).readVector(bufs, 0); !errors.Is(err, ErrHung) {
			t.Errorf("readVector = %v, want ErrHung", err)
		}
		for _, buf := range bufs {
			arena.Put(buf)
		}
		if n := arena.InUse(); n != len(bufs) {
			t.Errorf("the hung read holds %d buffers, want %d", n, len(bufs))
		}
		close(file.resume)
		synctest.Wait()
	})
}

// Without these methods, a file would silently use one buffered call for each block.
var _, _ vectorFile = osFile{}, timeoutFile{}
