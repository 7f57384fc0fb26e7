package staging

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func twoDisks(t *testing.T, firstBytes, secondBytes int64) *Area {
	disk := func(limit int64) Disk {
		d := Disk{t.TempDir(), budget.New()}
		d.Budget.SetLimit(budget.DiskBytes, limit)
		return d
	}
	first := disk(firstBytes)
	return &Area{
		Dir: first.Dir, Budget: first.Budget, MoreDisks: []Disk{disk(secondBytes)},
		Fsync: func(*os.File) error { return nil },
	}
}

// A receiver collects the pieces of a stream, and rejects those that do not match their checksum.
type receiver struct {
	*Stream
	content Content

	mu     sync.Mutex
	pieces map[int64][]byte
	sends  map[int64]int
}

const testPieceBytes = 2 * blockBytes

func observe(f *File) *receiver {
	r := &receiver{pieces: make(map[int64][]byte), sends: make(map[int64]int)}
	r.Stream = NewStream(testPieceBytes, 3, r.send)
	f.Observer = &lateBinding{r, f}
	return r
}

// lateBinding gives a receiver its content at the first change, which may replace the descriptor.
type lateBinding struct {
	*receiver
	file *File
}

func (b *lateBinding) Changing(off, end int64) {
	if b.content.file == nil {
		b.content = b.file.Draft()
	}
	b.receiver.Changing(off, end)
}

func (b *lateBinding) Close(bool) { b.Stop() }

func (r *receiver) send(_ context.Context, index, n int64) error {
	sum, sumErr := r.content.Checksum(index*testPieceBytes, n)
	runtime.Gosched()
	data := make([]byte, n)
	_, readErr := r.content.ReadAt(data, index*testPieceBytes)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sends[index]++
	if sumErr != nil || readErr != nil || sum != chunk.Checksum(data) {
		return errors.Join(chunk.ErrCorrupt, sumErr, readErr)
	}
	r.pieces[index] = data
	return nil
}

// changeBoth makes one random change to f and to the oracle: mostly an append, as in a checkpoint, but
// also a patched header, a hole or a truncation.
func changeBoth(t *testing.T, rng *rand.Rand, f *File, oracle *os.File) {
	off := f.Size()
	switch rng.IntN(8) {
	case 0:
		size := rng.Int64N(f.Size() + blockBytes)
		size -= size % []int64{1, testPieceBytes}[rng.IntN(2)]
		must(t, errors.Join(f.Truncate(t.Context(), size), oracle.Truncate(size)))
		return
	case 1, 2:
		off = rng.Int64N(f.Size() + testPieceBytes)
		off -= off % []int64{1, blockBytes}[rng.IntN(2)]
	}
	data := make([]byte, []int{1 + rng.IntN(100), blockBytes, 1 + rng.IntN(3*blockBytes)}[rng.IntN(3)])
	_, _ = rand.NewChaCha8([32]byte{byte(rng.Uint32()), byte(rng.Uint32())}).Read(data)
	_, err := oracle.WriteAt(data, off)
	must(t, errors.Join(err, f.Write(t.Context(), data, off)))
}

// Whatever a program does, the receiver of a stream ends up with the content of a local file, and a
// linked file keeps its content, also after its name is gone and the process has restarted.
func TestRandomWrites(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	area := twoDisks(t, 1<<30, 1<<30)
	oracle, err := os.Create(filepath.Join(t.TempDir(), "oracle"))
	must(t, err)
	defer oracle.Close()
	f, err := area.Create("")
	must(t, err)
	defer func() { f.Close() }()
	id, err := f.Persist()
	must(t, err)
	var checkLinked func()
	for round := range 40 {
		r := observe(f)
		for range 1 + rng.IntN(16) {
			changeBoth(t, rng, f, oracle)
		}
		must(t, r.Flush(t.Context(), f.Size()))
		r.Stop()
		want, err := os.ReadFile(oracle.Name())
		must(t, err)
		for index := int64(0); index*testPieceBytes < int64(len(want)); index++ {
			piece := want[index*testPieceBytes:]
			if !bytes.Equal(r.pieces[index], piece[:min(len(piece), testPieceBytes)]) || r.sends[index] > 2 {
				t.Fatalf("round %d: piece %d is wrong, or was sent %d times", round, index, r.sends[index])
			}
		}
		if checkLinked != nil {
			checkLinked()
		}
		checkLinked = linkAndUnlink(t, f, want)
		if rng.IntN(2) == 0 {
			f.Detach()
			f, err = area.Create("")
			must(t, err)
			must(t, f.Reopen(id, int64(len(want))))
		}
	}
}

// linkAndUnlink acts like a cache that evicts a file while the kernel reads it. It returns a function
// that checks the content.
func linkAndUnlink(t *testing.T, f *File, want []byte) (check func()) {
	content, err := f.Content()
	must(t, err)
	name := filepath.Join(content.Dir(), "linked")
	must(t, content.Link(name))
	held, err := os.Open(name)
	must(t, errors.Join(err, os.Remove(name)))
	t.Cleanup(func() { held.Close() })
	return func() {
		got, err := io.ReadAll(held)
		if err != nil || !bytes.Equal(got, want) {
			t.Fatalf("a linked file has changed: %v", err)
		}
	}
}

// A piece leaves as soon as it is complete, and its checksum needs no read.
func TestSequentialWritesAreSentEarly(t *testing.T) {
	f, err := twoDisks(t, 1<<30, 1<<30).Create("")
	must(t, err)
	defer f.Close()
	r := observe(f)
	data := bytes.Repeat([]byte("weights"), 10_000)
	for f.Size() < 3*testPieceBytes {
		must(t, f.Write(t.Context(), data, f.Size()))
	}
	r.workers.Wait()
	if len(r.pieces) != 3 {
		t.Errorf("%d pieces were sent before the flush, want 3", len(r.pieces))
	}
	sum, err := f.sums.sum(bytes.NewReader(nil), 0, f.Size())
	if want := chunk.Checksum(bytes.Repeat(data, int(f.Size())/len(data))); err != nil || sum != want {
		t.Errorf("checksum = %x, %v; want %x", sum, err, want)
	}
}

func TestFilesSpreadOverDisks(t *testing.T) {
	const diskBytes = 100 << 20
	area := twoDisks(t, diskBytes, diskBytes)
	var files []*File
	for range 4 { // all start before any has data
		f, err := area.Create("")
		must(t, err)
		defer f.Close()
		files = append(files, f)
	}
	for i, f := range files { // together they exceed one disk
		must(t, f.Truncate(t.Context(), diskBytes/3))
		must(t, os.MkdirAll(filepath.Join(area.Dir, "a/b"), 0o700))
		_, err := f.Keep(t.Context(), fmt.Sprint("a/b/", i), nil)
		must(t, err)
	}
	area.Usable = func(dir string) bool { return dir != area.Dir }
	for range 4 {
		f, err := area.Create("")
		must(t, err)
		defer f.Close()
		if f.disk.Dir == area.Dir {
			t.Error("a file went to an unusable disk")
		}
	}
}

// A file that fills most of its tenant's share can still be written after it has been stored.
func TestLinkLeavesRoomForChanges(t *testing.T) {
	f, err := twoDisks(t, 100<<20, 0).Create("")
	must(t, err)
	defer f.Close()
	must(t, f.Truncate(t.Context(), 60<<20))
	content, err := f.Content()
	must(t, err)
	_ = content.Link(filepath.Join(content.Dir(), "linked"))
	must(t, f.Write(t.Context(), []byte("more"), f.Size()))
}

func TestNotes(t *testing.T) {
	area := twoDisks(t, 1<<30, 1<<30)
	write := func(topic, text string) *Note {
		n, err := area.WriteNote("", topic, text)
		must(t, err)
		return n
	}
	write("a", "removed").Remove()
	write("a", "left").Leave()
	write("ab", "other topic").Leave()
	defer write("a", "in use").Remove()
	for i, step := range []struct {
		result error
		want   string
	}{{io.EOF, "left"}, {nil, "left"}, {nil, ""}} {
		got := ""
		err := area.ResolveNotes(t.Context(), "a", func(text string) error {
			got += text
			return step.result
		})
		if got != step.want || !errors.Is(err, step.result) {
			t.Errorf("call %d resolved %q with %v, want %q with %v", i, got, err, step.want, step.result)
		}
	}
}

// A tenant whose bucket refuses to abort uploads must not fill the disk with notes.
func TestLeftNotesAreBounded(t *testing.T) {
	area := twoDisks(t, 1<<30, 1<<30)
	for range 2 { // resolved notes make room again
		for range 2 * maxLeftNotes {
			n, err := area.WriteNote("tenant", "a", "text")
			must(t, err)
			n.Leave()
		}
		left := 0
		must(t, area.ResolveNotes(t.Context(), "a", func(string) error {
			left++
			return nil
		}))
		if left != maxLeftNotes {
			t.Errorf("%d notes were left, want %d", left, maxLeftNotes)
		}
	}
}
