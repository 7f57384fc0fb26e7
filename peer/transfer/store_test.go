package transfer

import (
	"context"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A fakeStore is a BlockStore with one object and hooks for faults.
type fakeStore struct {
	object chunk.Object
	data   []byte
	file   *os.File // nil serves from memory

	order    func(chunk.Span) []uint32                 // ascending if nil
	before   func(ctx context.Context, sent int) error // runs before each block
	change   func(*chunk.BlockRef)                     // modifies each block
	requests []chunk.Request
	suspects []uint32
	promoted []chunk.Span
	mu       sync.Mutex
}

// newFakeStore returns a store with an object of size bytes, in a file or in memory.
func newFakeStore(t testing.TB, size int, inFile bool) *fakeStore {
	t.Helper()
	l := &fakeStore{data: someBytes(uint64(size), size)}
	l.object = chunk.Object{Origin: "https://s3.example.com", Bucket: "b", Key: "k.tar", ETag: "e", Size: int64(size)}
	if inFile {
		name := filepath.Join(t.TempDir(), "object")
		if err := os.WriteFile(name, l.data, 0o600); err != nil {
			t.Fatal(err)
		}
		f, err := os.Open(name)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		l.file = f
	}
	return l
}

func (l *fakeStore) ServeBlocks(ctx context.Context, req chunk.Request, send func(chunk.BlockRef) error) error {
	l.mu.Lock()
	l.requests = append(l.requests, req)
	l.mu.Unlock()
	var blocks []uint32
	if l.order != nil {
		blocks = l.order(req.Span)
	} else {
		for b := req.Span.First; b < req.Span.End(); b++ {
			blocks = append(blocks, b)
		}
	}
	for i, b := range blocks {
		if l.before != nil {
			if err := l.before(ctx, i); err != nil {
				return err
			}
		}
		off, n := small.Bytes(l.object.Size, chunk.Span{First: b, Count: 1})
		p := chunk.BlockRef{Index: b, Len: int(n), CRC: chunk.Checksum(l.data[off : off+n])}
		if l.file != nil {
			p.File, p.Offset = l.file, off
		} else {
			p.Data = l.data[off : off+n]
		}
		if l.change != nil {
			l.change(&p)
		}
		if err := send(p); err != nil {
			return err
		}
	}
	return nil
}

func (l *fakeStore) Suspect(_ chunk.ObjectID, block uint32) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.suspects = append(l.suspects, block)
}

func (l *fakeStore) request(index uint32) Request {
	return Request{Object: l.object, ID: l.object.ID(),
		Span: small.ChunkSpan(l.object.Size, index), Level: 3}
}

func (l *fakeStore) CachedBlocks(_ chunk.Object, _ chunk.ObjectID, s chunk.Span) uint32 {
	return s.Count
}

func (l *fakeStore) Promote(_ chunk.ObjectID, s chunk.Span) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.promoted = append(l.promoted, s)
}
