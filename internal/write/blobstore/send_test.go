package blobstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
	"github.com/shardwell/shardwell/peer/transfer"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// A pair is a writer and a holder, whose files go to their second disks.
type pair struct {
	writer, holder *Store
	pushedBytes    atomic.Int64
	damage         bool // changes a byte of each push
}

func newPair(t *testing.T) *pair {
	net := rpctest.New(2)
	t.Cleanup(net.Close)
	p := new(pair)
	open := func(node int) *Store {
		area := &staging.Area{Dir: t.TempDir(), MoreDisks: []staging.Disk{{Dir: t.TempDir()}}}
		area.Fsync = func(*os.File) error { return nil }
		area.Usable = func(dir string) bool { return dir != area.Dir }
		cfg := Config{
			Area: area, Endpoint: net.Nodes[node].Endpoint, Members: net.Members, Health: health.New(health.Config{}),
			Push:   p.push,
			Accept: func(string, string, []byte) (func(), error) { return func() {}, nil },
		}
		s, _, err := Open(cfg)
		must(t, errors.Join(err, s.SaveSpec("prefix", nil)))
		t.Cleanup(s.Close)
		return s
	}
	p.writer = open(0)
	p.holder = open(1)
	return p
}

func (p *pair) push(ctx context.Context, _ string, push transfer.Push) error {
	p.pushedBytes.Add(push.Size)
	data, err := io.ReadAll(push.Open())
	if err != nil {
		return err
	}
	if p.damage {
		data[0]++
	}
	return p.holder.Receive(ctx, push.Description, push.Size, bytes.NewReader(data))
}

// save writes a file with random appends, rewrites and truncations, and keeps it.
func (p *pair) save(t *testing.T) (want []byte, k Kept, err error) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	f, err := p.writer.cfg.Area.Create("")
	must(t, err)
	defer f.Close()
	sender := p.writer.NewSender(f, "prefix", "")
	f.Observer = sender
	for step := 0; step < 12 || len(want) < 3*runBytes; step++ {
		off := len(want)
		switch rng.IntN(6) {
		case 0:
			want = want[:rng.IntN(len(want)+1)]
			must(t, f.Truncate(t.Context(), int64(len(want))))
			continue
		case 1:
			off = rng.IntN(len(want) + 1)
		}
		data := objstoretest.Bytes(rng.Uint64(), 1+rng.IntN(runBytes))
		want = append(want, make([]byte, max(0, off+len(data)-len(want)))...)
		copy(want[off:], data)
		must(t, f.Write(t.Context(), data, int64(off)))
	}
	k, err = sender.Keep(t.Context(), nil, func() (time.Duration, error) { return time.Hour, nil })
	return want, k, err
}

// wantBlob checks the copy that s holds.
func wantBlob(t *testing.T, s *Store, id string, want []byte) io.ReaderAt {
	t.Helper()
	self := s.cfg.Endpoint.Self()
	content := s.Reader(t.Context(), "prefix", id, int64(len(want)), [2]string{self, self})
	got, err := io.ReadAll(io.NewSectionReader(content, 0, int64(len(want))))
	if err != nil || !bytes.Equal(got, want) {
		t.Errorf("the copy on %s differs: %v", self, err)
	}
	return content
}

func TestBothCopiesMatchTheFile(t *testing.T) {
	p := newPair(t)
	want, k, err := p.save(t)
	must(t, err)
	restarted, _, err := Open(p.holder.cfg)
	must(t, err)
	for _, s := range []*Store{p.writer, p.holder, restarted} {
		wantBlob(t, s, k.ID, want)
	}
}

// saveAtOnce keeps a file that was written with one call.
func (p *pair) saveAtOnce(t *testing.T, data []byte) Kept {
	f, err := p.writer.cfg.Area.Create("")
	must(t, err)
	defer f.Close()
	sender := p.writer.NewSender(f, "prefix", "")
	f.Observer = sender
	must(t, f.Write(t.Context(), data, 0))
	k, err := sender.Keep(t.Context(), nil, func() (time.Duration, error) { return time.Hour, nil })
	must(t, err)
	return k
}

func TestEachByteIsPushedOnce(t *testing.T) {
	for _, size := range []int{1, PieceBytes + 1, runBytes, runBytes + 1, 8 * runBytes} {
		p := newPair(t)
		data := objstoretest.Bytes(1, size)
		wantBlob(t, p.holder, p.saveAtOnce(t, data).ID, data)
		if pushed := p.pushedBytes.Load(); pushed != int64(size) {
			t.Errorf("pushed %d bytes, want %d", pushed, size)
		}
	}
}

func TestOnlyTheWriterComputesChecksumsInAdvance(t *testing.T) {
	p := newPair(t)
	data := objstoretest.Bytes(1, runBytes)
	id := p.saveAtOnce(t, data).ID
	checksum := func(s *Store, content []byte) (uint32, error) {
		return s.AsLocalFile("prefix", id, bytes.NewReader(content)).(chunk.LocalFile).Checksum(0, runBytes)
	}
	if sum, err := checksum(p.writer, nil); sum != chunk.Checksum(data) {
		t.Errorf("without reading, the writer has checksum %x, error %v", sum, err)
	}
	if _, err := checksum(p.holder, nil); err == nil {
		t.Error("the holder has computed a checksum that it did not need")
	}
	if sum, err := checksum(p.holder, data); sum != chunk.Checksum(data) {
		t.Errorf("the holder has checksum %x, error %v", sum, err)
	}
}

func TestDamagedPushIsNotKept(t *testing.T) {
	p := newPair(t)
	p.damage = true
	if _, _, err := p.save(t); err == nil || len(p.holder.Blobs("prefix")) > 0 {
		t.Errorf("the holder kept a damaged replica: %v", err)
	}
	if p.writer.cfg.Health.Preferred("n1", health.Holder) {
		t.Error("the holder is still preferred")
	}
}

func TestLinkedBlobStaysReadable(t *testing.T) {
	p := newPair(t)
	want, k, err := p.save(t)
	must(t, err)
	local := p.writer.AsLocalFile("prefix", k.ID, wantBlob(t, p.writer, k.ID, want)).(chunk.LocalFile)
	name := filepath.Join(local.Dir(), "linked")
	must(t, local.Link(name))
	got, readErr := os.ReadFile(name)
	sum, sumErr := local.Checksum(0, int64(len(want)))
	if !bytes.Equal(got, want) || sum != chunk.Checksum(want) {
		t.Errorf("the linked file or its checksum differs: %v, %v", readErr, sumErr)
	}
	wantBlob(t, p.writer, k.ID, want)
}

func TestDamagedBlobIsNotLinked(t *testing.T) {
	p := newPair(t)
	want, k, err := p.save(t)
	must(t, err)
	b, _ := p.writer.Lookup("prefix", k.ID)
	must(t, os.WriteFile(b.path, make([]byte, len(want)), 0o600))
	content := p.writer.Reader(t.Context(), "prefix", k.ID, b.Size, [2]string{"n0", "n1"})
	_, err = content.ReadAt(make([]byte, 1), 0) // from the holder
	must(t, err)
	local := p.writer.AsLocalFile("prefix", k.ID, content).(chunk.LocalFile)
	if err := local.Link(filepath.Join(local.Dir(), "linked")); !errors.Is(err, chunk.ErrCorrupt) {
		t.Errorf("error = %v, want ErrCorrupt", err)
	}
}

// When every node saves, each holds the second copies of one other node of its zone, however the racks are laid out.
func TestSecondCopiesSpread(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	for range 20 {
		var members []member.Member
		racks := 1 + random.IntN(4)
		for i := range 4 + random.IntN(12) {
			m := member.Member{ID: fmt.Sprint("n", i), Zone: fmt.Sprint(i % 2), Rack: fmt.Sprint(random.IntN(racks))}
			members = append(members, m)
		}
		writerOf := make(map[string]member.Member)
		for _, m := range members {
			s := &Store{cfg: Config{
				Endpoint: rpc.NewEndpoint(m.ID, nil), Health: health.New(health.Config{}),
				Members: func() []member.Member { return members },
			}}
			writerOf[s.Peer()] = m
			s.cfg.Endpoint.Close()
		}
		for _, m := range members {
			if writer, ok := writerOf[m.ID]; !ok || writer.ID == m.ID || writer.Zone != m.Zone {
				t.Fatalf("%s holds the copies of %q among %+v", m.ID, writer.ID, members)
			}
		}
	}
}
