package manifest

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"iter"

	"github.com/klauspost/compress/zstd"

	"github.com/shardwell/shardwell/base/varint"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Entries is a sequence of objects. An element with a non-nil error ends the sequence.
type Entries = iter.Seq2[objstore.Info, error]

// Write encodes a manifest to w. Keys must be non-empty and strictly ascending in byte order; see
// [Sort]. Write holds one block and the index in memory. If it fails, the output has no footer and
// [Open] rejects it.
func Write(w io.Writer, h Header, entries Entries) error {
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithEncoderConcurrency(1), zstd.WithWindowSize(maxBlockBytes))
	if err != nil {
		return err
	}
	defer encoder.Close()
	h.Objects, h.Bytes = 0, 0
	mw := writer{out: bufio.NewWriter(w), encoder: encoder, header: h}
	for e, err := range entries {
		if err != nil {
			return err
		}
		if err := mw.add(e); err != nil {
			return err
		}
	}
	return mw.finish()
}

type writer struct {
	out     *bufio.Writer
	encoder *zstd.Encoder
	header  Header
	lastKey string
	block   []byte // entries of the current block, uncompressed
	count   int    // entries in block
	refs    []byte // encoded index entries of the finished blocks
}

func (w *writer) add(e objstore.Info) error {
	if e.Key <= w.lastKey {
		return fmt.Errorf("manifest: key %q does not sort after %q", e.Key, w.lastKey)
	}
	if len(e.Key) > chunk.MaxKeyBytes || len(e.ETag) > chunk.MaxETagBytes ||
		e.Size < 0 || e.Size > chunk.MaxObjectBytes {
		return fmt.Errorf("manifest: key, version or size of %.200q is out of range", e.Key)
	}
	w.block = appendEntry(w.block, e)
	w.lastKey = e.Key
	w.header.Objects++
	w.header.Bytes += e.Size
	w.count++
	if len(w.block) < blockBytes && w.count < maxBlockEntries {
		return nil
	}
	return w.flushBlock()
}

func (w *writer) flushBlock() error {
	if len(w.block) == 0 {
		return nil
	}
	compressed := w.encoder.EncodeAll(w.block, nil)
	sum := sha256.Sum256(compressed)
	w.refs = varint.AppendText(w.refs, w.lastKey)
	w.refs = binary.AppendUvarint(w.refs, uint64(len(compressed)))
	w.refs = varint.AppendText(w.refs, string(sum[:]))
	w.block, w.count = w.block[:0], 0
	_, err := w.out.Write(compressed)
	return err
}

func (w *writer) finish() error {
	if err := w.flushBlock(); err != nil {
		return err
	}
	header, err := json.Marshal(w.header)
	if err != nil {
		return err
	}
	if len(header) > maxHeaderBytes {
		return fmt.Errorf("manifest: %d prefixes exceed %d MiB: use fewer", len(w.header.Prefixes), maxHeaderBytes>>20)
	}
	index := append(varint.AppendText(nil, string(header)), w.refs...)
	if len(index) > maxIndexBytes {
		return fmt.Errorf("manifest: the index of %d objects exceeds %d MiB: use narrower prefixes",
			w.header.Objects, maxIndexBytes>>20)
	}
	if _, err := w.out.Write(appendFooter(index)); err != nil {
		return err
	}
	return w.out.Flush()
}

func appendFooter(index []byte) []byte {
	sum := sha256.Sum256(index)
	b := binary.LittleEndian.AppendUint64(index, uint64(len(index)))
	return append(append(b, sum[:]...), magic...)
}
