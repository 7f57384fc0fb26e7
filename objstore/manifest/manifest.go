// Package manifest reads and writes immutable, checksummed lists of object versions. Dataset
// snapshots and pins store their metadata in this format.
//
// A manifest is a sorted table: compressed blocks of entries, followed by an index of the blocks.
// [Open] reads only the index, and lookups load blocks on demand, so the cost of opening a manifest
// is about a thousandth of the cost of reading it. The encoding is specified in
// docs/reference/manifest-format.md.
package manifest

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/shardwell/shardwell/base/varint"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// ErrCorrupt reports a manifest that is truncated, fails a checksum, or is not a manifest.
var ErrCorrupt = errors.New("manifest is damaged")

const (
	magic       = "SWMANIF1"
	footerBytes = 8 + sha256.Size + len(magic)

	// blockBytes is the uncompressed size at which the writer ends a block: about one LIST page.
	blockBytes = 64 << 10
	// maxBlockBytes bounds a block, compressed or not. It leaves room for the entry that crosses
	// blockBytes.
	maxBlockBytes = 2 * blockBytes
	// maxIndexBytes bounds the memory of an open manifest. It allows about 100 million objects.
	maxIndexBytes = 16 << 20
	// maxHeaderBytes and maxBlockEntries bound the expansion of a crafted manifest in memory, where
	// an empty prefix or entry takes up to ten times its encoded size.
	maxHeaderBytes  = 1 << 20
	maxBlockEntries = 1024

	// linkOffset is added to an entry's nanoseconds field to signal that a link target follows. A reader without link
	// support rejects such an entry, but can still read any manifest that has no links.
	linkOffset = uint64(time.Second)
)

// Header describes a manifest. All of its objects are in one bucket.
type Header struct {
	Origin   string    `json:"origin"`   // canonical endpoint URL
	Bucket   string    `json:"bucket"`   // empty for a directory origin
	Prefixes []string  `json:"prefixes"` // key prefixes that the manifest lists completely
	Created  time.Time `json:"created"`
	// Revisions lists the branch or tag names, such as "main", that were used to pin a Hub commit.
	Revisions []string `json:"revisions,omitempty"`

	// [Write] computes the remaining fields.
	Objects int64 `json:"objects"`
	Bytes   int64 `json:"bytes"` // sum of the object sizes
}

// A blockRef is an index entry.
type blockRef struct {
	lastKey string
	offset  int64 // not encoded: blocks are contiguous
	length  int
	sum     [sha256.Size]byte
}

func corruptf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrCorrupt, fmt.Sprintf(format, args...))
}

func appendEntry(b []byte, e objstore.Info) []byte {
	b = varint.AppendText(b, e.Key)
	b = varint.AppendText(b, e.ETag)
	b = binary.AppendUvarint(b, uint64(e.Size))
	b = binary.AppendUvarint(b, uint64(e.ModTime.Unix()))
	if e.LinkTarget == "" {
		return binary.AppendUvarint(b, uint64(e.ModTime.Nanosecond()))
	}
	b = binary.AppendUvarint(b, uint64(e.ModTime.Nanosecond())+linkOffset)
	return varint.AppendText(b, e.LinkTarget)
}

// parseBlock decodes an uncompressed block. Its keys must ascend from after (exclusive) to last.
func parseBlock(b []byte, after, last string) ([]objstore.Info, bool) {
	d := varint.NewDecoder(b)
	var entries []objstore.Info
	for after < last {
		e := objstore.Info{
			Key:  string(d.Text(chunk.MaxKeyBytes)),
			ETag: string(d.Text(chunk.MaxETagBytes)),
			Size: int64(d.AtMost(chunk.MaxObjectBytes)),
		}
		seconds := int64(d.AtMost(math.MaxUint64))
		nanoseconds := d.AtMost(2*linkOffset - 1)
		e.ModTime = time.Unix(seconds, int64(nanoseconds%linkOffset)).UTC()
		if nanoseconds >= linkOffset {
			e.LinkTarget = string(d.Text(objstore.MaxTargetBytes))
			if !objstore.IsLink(e.Size, e.LinkTarget) {
				return nil, false
			}
		}
		if e.Key <= after || len(entries) == maxBlockEntries { // keys are empty after a decoding error
			return nil, false
		}
		entries = append(entries, e)
		after = e.Key
	}
	return entries, after == last && d.Whole()
}
