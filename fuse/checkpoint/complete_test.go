package checkpoint_test

import (
	"archive/zip"
	"bytes"
	"encoding/binary"
	"io"
	"testing"

	"github.com/shardwell/shardwell/fuse/checkpoint"
)

func zipOf(t testing.TB, content []byte) []byte {
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	entry, err := w.CreateHeader(&zip.FileHeader{Name: "data.pkl"})
	if err == nil {
		_, err = entry.Write(content)
	}
	if err != nil || w.Close() != nil {
		t.Fatal(err)
	}
	return archive.Bytes()
}

func completeFiles(t testing.TB) [][]byte {
	const header = `{"__metadata__":{"a":"b"},"x":{"data_offsets":[3,8]},"y":{"data_offsets":[0,3]}}`
	return [][]byte{
		zipOf(t, []byte("tensor")),
		zipOf(t, zipOf(t, []byte("inner"))),
		append(binary.LittleEndian.AppendUint64(nil, uint64(len(header))), header+"12345678"...),
		[]byte("PAR1 rows with PAR1 in them \x15\x02footer\x08\x00\x00\x00PAR1"),
	}
}

// The rule: a file is complete, and no beginning of it is.
func TestOnlyTheWholeFileIsComplete(t *testing.T) {
	for _, file := range completeFiles(t) {
		for size := range len(file) + 1 {
			if got := checkpoint.IsComplete(io.NewSectionReader(bytes.NewReader(file), 0, int64(size))); got != (size == len(file)) {
				t.Errorf("%d bytes of %q are complete: %t", size, file, got)
			}
		}
	}
}
