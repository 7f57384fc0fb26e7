package journal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A job saves steps of two shards and a marker, and deletes the previous step. Some files are lost.
func TestDiscardSetsIntactFilesAside(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		layout := rapid.SampledFrom([]string{"step-%d/%s", "all/%d/%s"}).Draw(t, "layout")
		names := []string{"shard0", "optimizer/shard1", "done"}
		s := new(State)
		lost := make(map[string]bool)
		add := func(op Op) string {
			op.ID = fmt.Sprint(s.End())
			op.After = s.End()
			s.Ops = append(s.Ops, op)
			return op.ID
		}
		want := map[string]string{"lost+found/new/latest": ""}
		for step := 1; step <= 4; step++ {
			for _, name := range names {
				key := fmt.Sprintf(layout, step, name)
				written := key + rapid.SampledFrom([]string{"", ".tmp"}).Draw(t, "suffix")
				size := rapid.Int64Range(1, 100).Draw(t, "size")
				id := add(Op{Key: written, Size: size, Blob: Blob{ID: key}})
				lost[id] = rapid.IntRange(0, 5).Draw(t, "lost") == 0
				if !lost[id] {
					want["lost+found/new/"+key] = key
				}
				if written != key {
					add(Op{Kind: Copy, Key: key, From: written, Size: size})
					add(Op{Kind: Delete, Key: written})
				}
			}
			add(Op{Key: "latest", Previous: "stored"})
			for _, name := range names {
				add(Op{Kind: Delete, Key: fmt.Sprintf(layout, step-1, name)})
			}
		}

		s.Discard("new", "", lost)
		created := make(map[string]string)
		for i, op := range s.Ops {
			if op.Kind != Put || op.Previous != "" || op.After != uint64(i) {
				t.Errorf("kept %+v at position %d", op, i)
			}
			created[op.Key] = op.Blob.ID
		}
		if !maps.Equal(created, want) {
			t.Errorf("created %q, want %q", created, want)
		}
	})
}

func TestDecodeRefusesOtherFormats(t *testing.T) {
	current := (&State{Generation: "e", Revision: 7}).Encode(Config{})
	for _, header := range []string{"shardwell journal 2\n", "shardwell journal 4\n"} {
		other := slices.Concat([]byte(header), current[len(magic):len(current)-crcBytes])
		s, err := Decode(binary.BigEndian.AppendUint32(other, chunk.Checksum(other)), Config{})
		if !errors.Is(err, errDamaged) {
			t.Errorf("%q: decoded %+v, %v", header, s, err)
		}
	}
}
