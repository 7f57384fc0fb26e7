package journal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/dir"
)

func TestDecodeConfinesKeys(t *testing.T) {
	cfg := Config{Prefix: "run/"}
	for _, key := range []string{"", "other/f", "run", "run/", "run2/f", "run/../f", `run/..\f`, "run//f", "run/./f", "run/" + objstore.JournalName} {
		for _, op := range []Op{{Kind: Delete, Key: key}, {Kind: RemoveDir, Key: key + "/"}, {Kind: Copy, Key: "run/f", From: key}} {
			if _, err := Decode((&State{Ops: []Op{op}}).Encode(cfg), cfg); err == nil {
				t.Errorf("accepted %+v", op)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	data := (&State{Generation: "e", Applied: 1, Ops: []Op{{Key: "a", Size: 1}, {Kind: Copy, Key: "b\xff", From: "a"},
		{Key: "link", Size: objstore.LinkBytes, LinkTarget: "a"}}}).Encode(Config{})
	f.Add(data[:len(data)-crcBytes])
	f.Fuzz(func(t *testing.T, data []byte) {
		s, err := Decode(binary.BigEndian.AppendUint32(data[:len(data):len(data)], chunk.Checksum(data)), Config{})
		if err != nil {
			return
		}
		if again, err := Decode(s.Encode(Config{}), Config{}); !reflect.DeepEqual(s, again) {
			t.Errorf("got %+v, %v; want %+v", again, err, s)
		}
		s.compact()
	})
}

func TestAppend(t *testing.T) {
	s := &State{Clock: 1, Ops: []Op{{ID: "1", Key: "a"}}}
	for _, tt := range []struct {
		change Change
		want   error
	}{
		{Change{Ops: []Op{{ID: "1", Key: "a"}}}, nil},
		{Change{Ops: []Op{{ID: "2", Key: "b"}}}, ErrExpired},
		{Change{Ops: []Op{{ID: "2", Key: "a/"}}, Deadline: 1}, ErrRaced},
		{Change{Ops: []Op{{ID: "2", Key: "b"}}, Deadline: 1, Generation: "old"}, ErrDiscarded},
		{Change{Ops: make([]Op, MaxOps), Deadline: 1}, ErrFull},
	} {
		if err := s.Append(tt.change); !errors.Is(err, tt.want) || len(s.Ops) != 1 {
			t.Errorf("Append(%+v) = %v with %d operations, want %v with 1", tt.change.Ops[0], err, len(s.Ops), tt.want)
		}
	}
}

func directory(t *testing.T) objstore.Publisher {
	store, err := dir.New(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	return store.Writer(new(objstore.WriteStats))
}

func TestConcurrentUpdatesInDirectory(t *testing.T) {
	const writers = 8
	w, ctx := directory(t), t.Context()
	var group errgroup.Group
	for i := range writers {
		group.Go(func() error {
			_, err := Create(ctx, w, "")
			for l := unsignedLog(w, ""); err == nil; _, err = l.Read(ctx) {
				_, err := l.Update(ctx, func(s *State) error { s.Ops = append(s.Ops, Op{Key: fmt.Sprint(i)}); return nil })
				if !errors.Is(err, ErrContended) {
					return err
				}
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
	if s, err := Peek(ctx, w, ""); err != nil || len(s.Ops) != writers {
		t.Errorf("state = %+v, %v; want %d operations", s, err, writers)
	}
}

func TestDecodeDetectsEachFlippedBit(t *testing.T) {
	data := (&State{Generation: "e", Ops: []Op{{Key: "a", Size: 1}}}).Encode(Config{})
	for bit := range 8 * len(data) {
		damaged := slices.Clone(data)
		damaged[bit/8] ^= 1 << (bit % 8)
		if _, err := Decode(damaged, Config{}); !errors.Is(err, errDamaged) {
			t.Fatalf("bit %d: error = %v", bit, err)
		}
	}
}

// A tenant can copy a signed journal to the same prefix of another bucket.
func TestSignatureIsValidForOnePrefixAndKey(t *testing.T) {
	config := func(prefixID string, keys ...[]byte) Config {
		return Config{PrefixID: prefixID, Keys: func() [][]byte { return keys }}
	}
	key := []byte("key")
	other := []byte("other")
	data := (&State{Authentic: true, Ops: []Op{{Key: "a"}}}).Encode(config("p", key))
	for i, c := range []struct {
		cfg  Config
		want bool
	}{
		{config("p", key), true}, {config("p", other, key), true},
		{config("p", other), false}, {config("q", key), false},
	} {
		s, err := Decode(data, c.cfg)
		if err != nil || s.Authentic != c.want {
			t.Errorf("case %d: decoded %+v, %v", i, s, err)
		}
	}
}
