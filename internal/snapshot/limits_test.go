package snapshot

import (
	"bytes"
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
)

func TestLargeIndexesAreEvicted(t *testing.T) {
	var buf bytes.Buffer
	header := manifest.Header{Prefixes: make([]string, 300_000)} // about 6 MiB in memory
	if err := manifest.Write(&buf, header, func(func(objstore.Info, error) bool) {}); err != nil {
		t.Fatal(err)
	}
	r, err := manifest.Open(t.Context(), manifest.FromReaderAt(bytes.NewReader(buf.Bytes())), int64(buf.Len()))
	if err != nil {
		t.Fatal(err)
	}
	s := NewService(nil, nil)
	for i := range byte(maxIndexes) {
		s.retain(chunk.ObjectID{i}, r)
	}
	oldest, newest := s.indexes.Contains(chunk.ObjectID{0}), s.indexes.Contains(chunk.ObjectID{maxIndexes - 1})
	if oldest || !newest {
		t.Errorf("retained oldest = %t, newest = %t; want only the newest", oldest, newest)
	}
}
