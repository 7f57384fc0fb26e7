package prefetch

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"slices"
	"strconv"

	"github.com/shardwell/shardwell/base/varint"
)

const (
	maxExtents    = 1 << 16
	maxNameBytes  = 256 // longer tensor names are truncated
	extentBytes   = 512 // upper bound on the memory for an extent and its pattern
	parseOverhead = 16  // memory for parsing, per byte of metadata

	maxHeaderBytes = 100 << 20 // safetensors' own limit
)

// An extent is a tensor or a Parquet column chunk.
type extent struct {
	span
	name  string // sorts in model order
	class string // shared by the same tensor of every layer, or the chunks of one column
}

// loadLayout returns a file's non-empty extents, sorted and disjoint, or nil if its metadata is
// unreadable or invalid. read returns exactly n bytes, or nil.
func loadLayout(k kind, size int64, read func(off, n int64) []byte) []extent {
	var extents []extent
	if k == kindSafetensors {
		if n := headerBytes(read(0, 9), size); n > 0 {
			extents = parseSafetensors(read(8, n-8), n)
		}
	} else if n := footerBytes(read(size-8, 8)); n > 8 && n <= size {
		extents = parseParquet(read(size-n, n-8))
	}
	extents = slices.DeleteFunc(extents, func(e extent) bool { return e.n == 0 })
	slices.SortFunc(extents, func(a, b extent) int { return cmp.Compare(a.off, b.off) })
	var end int64
	for _, e := range extents {
		if e.off < end || e.n < 0 || e.n > size-e.off {
			return nil
		}
		end = e.end()
	}
	return extents
}

// headerBytes returns the size of a safetensors header including its length prefix, or 0.
func headerBytes(head []byte, size int64) int64 {
	if len(head) < 9 || head[8] != '{' {
		return 0
	}
	n := binary.LittleEndian.Uint64(head)
	if n < 2 || n > maxHeaderBytes || int64(n)+8 > size {
		return 0
	}
	return int64(n) + 8
}

// footerBytes returns the size of the Parquet footer that ends with the given 8 bytes, or 0.
func footerBytes(tail []byte) int64 {
	if len(tail) != 8 || string(tail[4:]) != "PAR1" {
		return 0
	}
	return int64(binary.LittleEndian.Uint32(tail)) + 8
}

// parseSafetensors parses the JSON header described at https://github.com/huggingface/safetensors.
// Its offsets are relative to base.
func parseSafetensors(header []byte, base int64) (extents []extent) {
	var tensors map[string]struct {
		Offsets [2]int64 `json:"data_offsets"`
	}
	if json.Unmarshal(header, &tensors) != nil || len(tensors) > maxExtents {
		return nil
	}
	for name, t := range tensors {
		name = name[:min(len(name), maxNameBytes)]
		var key, class []byte
		for at := 0; at < len(name); {
			begin, end, _ := digits(name, at)
			class = append(class, name[at:begin]...)
			// A length before each number sorts layer 2 before layer 10.
			key = append(append(append(key, name[at:begin]...), byte(end-begin)), name[begin:end]...)
			at = end
		}
		s := span{off: base + t.Offsets[0], n: t.Offsets[1] - t.Offsets[0]}
		extents = append(extents, extent{s, string(key), string(class)})
	}
	return extents
}

// parseParquet extracts the column chunks from a FileMetaData structure. Field IDs are from
// parquet.thrift in https://github.com/apache/parquet-format.
func parseParquet(footer []byte) (extents []extent) {
	const (
		rowGroups, columns, metaData             = 4, 1, 3
		compressedSize, dataPage, dictionaryPage = 7, 9, 11
	)
	var column int
	var chunk span
	t := thrift{Decoder: varint.NewDecoder(footer)}
	t.visit = func(path []int64, v int64) {
		switch {
		case slices.Equal(path, []int64{rowGroups}):
			column = 0
		case len(path) < 3 || [3]int64(path) != [3]int64{rowGroups, columns, metaData}:
		case len(path) == 3:
			extents = append(extents, extent{span: chunk, class: strconv.Itoa(column)})
			column, chunk = column+1, span{}
			if len(extents) > maxExtents {
				t.Fail()
			}
		case path[3] == compressedSize:
			chunk.n = v
		case (path[3] == dataPage || path[3] == dictionaryPage) && v > 0:
			chunk.off = min(v, cmp.Or(chunk.off, v))
		}
	}
	t.value(thriftStruct, make([]int64, 0, maxThriftDepth), 0)
	if t.Bad() {
		return nil
	}
	return extents
}

// Type codes of the Thrift compact protocol. Parquet does not use maps.
const (
	thriftTrue = 1 + iota
	thriftFalse
	thriftByte
	thriftI16
	thriftI32
	thriftI64
	thriftDouble
	thriftBinary
	thriftList
	thriftSet
	_
	thriftStruct

	maxThriftDepth = 32
)

// thrift walks a message in the Thrift compact protocol. It calls visit with the path of field IDs
// for each integer, and at the end of each struct.
type thrift struct {
	varint.Decoder
	visit func(path []int64, v int64)
}

func (t *thrift) value(typ byte, path []int64, depth int) {
	if depth >= maxThriftDepth {
		t.Fail()
	}
	switch typ {
	case thriftTrue, thriftFalse, thriftByte:
		t.Byte()
	case thriftI16, thriftI32, thriftI64:
		t.visit(path, t.Signed())
	case thriftDouble:
		t.Bytes(8)
	case thriftBinary:
		t.Bytes(t.Number())
	case thriftList, thriftSet:
		n, elem := t.header()
		if n == 15 {
			n = t.Count()
		}
		for ; n > 0 && !t.Bad(); n-- {
			t.value(elem, path, depth+1)
		}
	case thriftStruct:
		for id := int64(0); !t.Bad(); {
			delta, field := t.header()
			if field == 0 {
				t.visit(path, 0)
				return
			}
			id += int64(delta)
			if delta == 0 {
				id = t.Signed()
			}
			if field > thriftFalse { // a boolean field's type is its value
				t.value(field, append(path, id), depth+1)
			}
		}
	default:
		t.Fail()
	}
}

// header splits a field or list header into its count and type.
func (t *thrift) header() (int, byte) {
	b := t.Byte()
	return int(b >> 4), b & 15
}
