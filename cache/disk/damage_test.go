package disk

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/objstore/chunk"
)

const damagedBlocks = 6

// metaLayout returns the section offsets of c's sidecar.
func metaLayout(c content) layout {
	return layoutOf(len(c.obj.AppendBinary(nil)), small.Blocks(c.obj.Size))
}

// Each kind of damage must produce a counted, logged miss that a new Put repairs.
func TestDamage(t *testing.T) {
	c := newContent("key", damagedBlocks*chunk.MinBlockBytes)
	twin := newContent("twin", damagedBlocks*chunk.MinBlockBytes)
	l := metaLayout(c)
	tests := []struct {
		name   string
		damage func(t *testing.T, data, meta, twinData, twinMeta string)
		want   Loss
		count  int64 // expected loss count for c
	}{
		{"a flipped bit in data", func(t *testing.T, data, _, _, _ string) {
			flipByte(t, data, 2*chunk.MinBlockBytes+5)
		}, LossChecksum, 1},
		{"a zeroed page in data", func(t *testing.T, data, _, _, _ string) {
			writeAt(t, data, make([]byte, pageBytes), chunk.MinBlockBytes)
		}, LossChecksum, 1},
		{"a flipped bit in a checksum", func(t *testing.T, _, meta, _, _ string) {
			flipByte(t, meta, l.sums+4*3)
		}, LossChecksum, 1},
		{"a flipped bit in the header", func(t *testing.T, _, meta, _, _ string) {
			flipByte(t, meta, 20)
		}, LossSidecar, 1},
		{"a flipped bit in the identity", func(t *testing.T, _, meta, _, _ string) {
			flipByte(t, meta, identityOffset+8)
		}, LossSidecar, 1},
		{"a zeroed sidecar", func(t *testing.T, _, meta, _, _ string) {
			writeAt(t, meta, make([]byte, l.end), 0)
		}, LossSidecar, 1},
		{"an empty sidecar", func(t *testing.T, _, meta, _, _ string) { truncate(t, meta, 0) }, LossSidecar, 1},
		{"a truncated sidecar", func(t *testing.T, _, meta, _, _ string) { truncate(t, meta, l.end-4) }, LossTruncated, 1},
		{"truncated data", func(t *testing.T, data, _, _, _ string) { truncate(t, data, 5*chunk.MinBlockBytes) }, LossTruncated, 1},
		{"no data", func(t *testing.T, data, _, _, _ string) { os.Remove(data) }, LossNoData, 1},
		{"a sidecar of another version", func(t *testing.T, _, meta, _, _ string) {
			writeAt(t, meta, binary.LittleEndian.AppendUint32(nil, LayoutVersion+1), 8)
		}, LossVersion, 1},
		{"a sidecar of another geometry", func(t *testing.T, _, meta, _, _ string) {
			head := appendHeader(nil, c.obj, chunk.DefaultGeometry(), newLayout(c.obj, chunk.DefaultGeometry()), stamp{})
			writeAt(t, meta, head, 0)
		}, LossGeometry, 1},
		{"swapped sidecars", func(t *testing.T, _, meta, _, twinMeta string) { swap(t, meta, twinMeta) }, LossIdentity, 1},
		{"swapped data", func(t *testing.T, data, _, twinData, _ string) { swap(t, data, twinData) }, LossChecksum, damagedBlocks},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			path := t.TempDir()
			d := openDir(t, testConfig(path))
			c.store(t, d)
			twin.store(t, d)
			dataPath, metaPath := d.store.dataPath(c.id), d.store.metaPath(c.id)
			twinData, twinMeta := d.store.dataPath(twin.id), d.store.metaPath(twin.id)
			if err := d.Close(); err != nil {
				t.Fatal(err)
			}
			tt.damage(t, dataPath, metaPath, twinData, twinMeta)

			var logged bytes.Buffer
			cfg := testConfig(path)
			cfg.Logger = slog.New(slog.NewTextHandler(&logged, nil))
			d = openDir(t, cfg)
			f := c.acquire(t, d)
			defer f.Release()
			if tt.name == "swapped data" && f.Trusted() {
				t.Error("a replaced data file is trusted")
			}
			p := make([]byte, small.BlockBytes)
			for b := range f.Blocks() {
				n, err := f.ReadAt(p, int64(b)*small.BlockBytes)
				if err == nil && !bytes.Equal(p[:n], c.block(small, b).Data) {
					t.Fatalf("block %d: wrong bytes", b)
				}
				if err != nil && !errors.Is(err, chunk.ErrCorrupt) && !errors.Is(err, ErrNotPresent) {
					t.Errorf("block %d: %v", b, err)
				}
			}
			if got := d.stats.Lost[tt.want].Load(); got != tt.count {
				t.Errorf("%v counted %d times, want %d", tt.want, got, tt.count)
			}
			if !strings.Contains(logged.String(), "reason="+tt.want.String()) {
				t.Errorf("no reason in the log: %s", &logged)
			}
			c.putAll(t, f)
			c.check(t, f)
			if _, ok := f.Backing(); !ok {
				t.Error("not eligible for passthrough after it was stored again")
			}
			if names, _ := filepath.Glob(d.store.path(quarantineName, "*")); len(names) == 0 && tt.want != LossNoData {
				t.Error("nothing was quarantined")
			}
			// The clean-shutdown file still includes the damaged data.
			if err := d.reclaimer.recount(context.Background()); err != nil {
				t.Fatal(err)
			}
			checkAccounting(t, d)
		})
	}
}

func truncate(t *testing.T, name string, size int64) {
	t.Helper()
	if err := os.Truncate(name, size); err != nil {
		t.Fatal(err)
	}
}

func swap(t *testing.T, a, b string) {
	t.Helper()
	temp := a + "x"
	for _, r := range [][2]string{{a, temp}, {b, a}, {temp, b}} {
		if err := os.Rename(r[0], r[1]); err != nil {
			t.Fatal(err)
		}
	}
}

// TestSpuriousPresenceBits sets presence bits of blocks that were never stored.
func TestSpuriousPresenceBits(t *testing.T) {
	c := newContent("key", damagedBlocks*chunk.MinBlockBytes)
	l := metaLayout(c)
	path := t.TempDir()
	d := openDir(t, testConfig(path))
	f := c.acquire(t, d)
	for b := range uint32(damagedBlocks - 1) {
		if err := f.Put(c.block(small, b)); err != nil {
			t.Fatal(err)
		}
	}
	metaPath := d.store.metaPath(c.id)
	f.Release()
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	all := []byte{1<<damagedBlocks - 1}

	writeAt(t, metaPath, all, l.bits)
	d = openDir(t, testConfig(path))
	f = c.acquire(t, d)
	if f.Complete() || f.Has(damagedBlocks-1) {
		t.Error("block without a checksum is reported present")
	}
	f.Release()
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}

	writeAt(t, metaPath, all, l.bits)
	writeAt(t, metaPath, []byte{1, 2, 3, 4}, l.sums+4*(damagedBlocks-1))
	d = openDir(t, testConfig(path))
	f = c.acquire(t, d)
	defer f.Release()
	if _, ok := f.Backing(); ok {
		t.Error("a file with a hole is eligible for passthrough")
	}
	if _, err := f.ReadAt(make([]byte, len(c.data)), 0); !errors.Is(err, chunk.ErrCorrupt) {
		t.Errorf("read of a hole: %v", err)
	}
	c.putAll(t, f)
	c.check(t, f)
	if _, ok := f.Backing(); !ok {
		t.Error("not eligible for passthrough after it was made whole")
	}
}

// After a restart, each block is verified on first use. A fully verified file is trusted again.
func TestVerificationAfterRestart(t *testing.T) {
	path := t.TempDir()
	c := newContent("key", damagedBlocks*chunk.MinBlockBytes)
	d := openDir(t, testConfig(path))
	c.store(t, d)
	dataPath := d.store.dataPath(c.id)
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	flipByte(t, dataPath, 10)

	cfg := testConfig(path)
	d = openDir(t, cfg)
	f := c.acquire(t, d)
	if _, ok := f.Backing(); ok || f.Trusted() || !f.Complete() {
		t.Error("file is still trusted after a restart")
	}
	if _, ok := f.Ref(0); ok {
		t.Error("got a reference to a corrupt block")
	}
	if f.Has(0) {
		t.Error("corrupt block was not removed")
	}
	piece, ok := f.Ref(1)
	if !ok || piece.CRC != c.block(small, 1).CRC || piece.Offset != small.BlockBytes || piece.Len != int(small.BlockBytes) {
		t.Errorf("block reference = %+v, %v", piece, ok)
	}
	c.putAll(t, f)
	if f.Trusted() {
		t.Error("trusted before all blocks were read")
	}
	// Partial verification is not persisted across a restart.
	f.Release()
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d = openDir(t, cfg)
	f = c.acquire(t, d)
	if f.Trusted() {
		t.Error("partly verified file is trusted")
	}
	c.check(t, f)
	if _, ok := f.Backing(); !ok {
		t.Error("fully verified file is not trusted")
	}
	f.Release()
	d.files.trim(0, 1)
	f = c.acquire(t, d)
	defer f.Release()
	if _, ok := f.Backing(); !ok {
		t.Error("the stamp was not updated")
	}
}

// Files that were damaged while the directory was closed are never passed through. The others are,
// after one verification for which no open waits.
func TestFilesAreVerifiedOnceAfterEachStart(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	synctest.Test(t, func(t *testing.T) {
		rng := rand.New(rand.NewPCG(seed, 0))
		cfg := testConfig(t.TempDir())
		for i := range 12 {
			c := newContent(fmt.Sprint(i), testBlock+1+rng.IntN(5*testBlock))
			d := openDir(t, cfg)
			c.store(t, d)
			if err := d.Close(); err != nil {
				t.Fatal(err)
			}
			intact := i%2 == 0
			if !intact {
				writeAt(t, d.store.dataPath(c.id), make([]byte, 512), rng.Int64N(c.obj.Size/512)*512)
			}
			d = openDir(t, cfg)
			passes := func() bool {
				defer d.files.trim(0, 1)
				f := c.acquire(t, d)
				defer f.Release()
				_, ok := f.Backing()
				return ok
			}
			if passes() || d.stats.VerifiedBytes.Load() > 0 {
				t.Fatal("the first open used passthrough, or waited for verification")
			}
			stop := start(t, d)
			for range 2 {
				synctest.Wait()
				if passes() != intact || d.stats.VerifiedBytes.Load() > c.obj.Size {
					t.Errorf("intact %t: passthrough %t, verified %d of %d bytes",
						intact, passes(), d.stats.VerifiedBytes.Load(), c.obj.Size)
				}
			}
			stop()
			if err := d.Close(); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// SEMANTICS B5: If a file of over 256 KiB is fully cached on the local disk when a program opens it, the kernel reads
// the cached copy directly (FUSE *passthrough*).
func TestDamageWithPassthrough(t *testing.T) {
	cfg := testConfig(t.TempDir())
	d := openDir(t, cfg)
	c := newContent("key", 2*chunk.MinBlockBytes)
	f := c.acquire(t, d)
	c.putAll(t, f)
	flipByte(t, d.store.dataPath(c.id), 7)
	backing, ok := f.Backing()
	if !ok {
		t.Fatal("a complete file is not eligible for passthrough")
	}
	var b [1]byte
	if _, err := backing.ReadAt(b[:], 7); err != nil || b[0] == c.data[7] {
		t.Fatalf("backing file does not contain the injected corruption: %v", err)
	}
	f.Release()
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}

	cfg.Verify = VerifyAlways
	d = openDir(t, cfg)
	f = c.acquire(t, d)
	defer f.Release()
	if _, ok := f.Backing(); ok {
		t.Error("a file was eligible for passthrough although every read is to be checked")
	}
	if _, err := f.ReadAt(b[:], 7); !errors.Is(err, chunk.ErrCorrupt) {
		t.Errorf("read of the corrupt block: %v", err)
	}
}

func TestSuspect(t *testing.T) {
	d := openDir(t, testConfig(t.TempDir()))
	c := newContent("key", 3*chunk.MinBlockBytes)
	f := c.acquire(t, d)
	defer f.Release()
	c.putAll(t, f)
	flipByte(t, d.store.dataPath(c.id), chunk.MinBlockBytes)
	f.Suspect(0)
	if !f.Has(0) {
		t.Error("a good block was dropped")
	}
	f.Suspect(1)
	if f.Has(1) {
		t.Error("a damaged block was kept")
	}
	f.Suspect(1)
	f.Suspect(99)
	if n := d.stats.Lost[LossChecksum].Load(); n != 1 {
		t.Errorf("%d blocks counted as damaged", n)
	}
	if _, ok := f.Backing(); ok {
		t.Error("a file that lacks a block is eligible for passthrough")
	}
}

// A stamp exempts a file from verification, so no damage may yield another valid one.
func TestDamagedStampIsZero(t *testing.T) {
	good := stamp{run: runID{1}, inode: 7}.append(nil)
	for bit := range 8 * len(good) {
		damaged := bytes.Clone(good)
		damaged[bit/8] ^= 1 << (bit % 8)
		if s := parseStamp(damaged); s != (stamp{}) {
			t.Fatalf("bit %d: parsed %+v", bit, s)
		}
	}
}
