package prefetch

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"path"
	"strings"
)

// kind is a file format, which suggests an access pattern.
type kind uint8

const (
	kindUnknown     kind = iota
	kindTar              // sequential
	kindRecords          // TFRecord; sequential
	kindCompressed       // sequential
	kindArray            // raw numbers; often memory-mapped
	kindSafetensors      // header, then tensors
	kindParquet          // footer, then columns
	kindArrow            // footer, then batches
	kindZip              // directory, then members; includes npz and PyTorch checkpoints
	kindZips             // concatenated zip archives: a PyTorch distributed checkpoint
	kindHDF5             // random
)

// inOrder reports whether the format is read from start to end.
func (k kind) inOrder() bool { return k == kindTar || k == kindRecords || k == kindCompressed }

// jumps reports whether the format has an index for random access.
func (k kind) jumps() bool { return k >= kindSafetensors }

// hasLayout reports whether loadLayout supports the format.
func (k kind) hasLayout() bool { return k == kindSafetensors || k == kindParquet }

var kindsByExtension = map[string]kind{
	".tar":         kindTar,
	".tfrecord":    kindRecords,
	".tfrecords":   kindRecords,
	".gz":          kindCompressed,
	".tgz":         kindCompressed,
	".zst":         kindCompressed,
	".xz":          kindCompressed,
	".bz2":         kindCompressed,
	".lz4":         kindCompressed,
	".safetensors": kindSafetensors,
	".parquet":     kindParquet,
	".arrow":       kindArrow,
	".feather":     kindArrow,
	".zip":         kindZip,
	".npz":         kindZip,
	".pt":          kindZip,
	".pth":         kindZip,
	".ckpt":        kindZip,
	".distcp":      kindZips,
	".h5":          kindHDF5,
	".hdf5":        kindHDF5,
	".npy":         kindArray,
	".bin":         kindArray,
}

// kindOfName guesses the format from a file name.
func kindOfName(name string) kind {
	base := strings.ToLower(path.Base(name))
	if k, ok := kindsByExtension[path.Ext(base)]; ok {
		return k
	}
	if strings.Contains(base, ".tfrecord") { // data.tfrecord-00017-of-01024
		return kindRecords
	}
	return kindUnknown
}

// Larger headers and footers are treated as invalid.
const (
	maxHeaderBytes = 100 << 20 // safetensors' own limit
	maxFooterBytes = 256 << 20
)

// sniffBytes is the prefix length needed to identify a format.
const sniffBytes = 512

// inspect examines data read at either end of the file. It returns the rest of the header or
// footer, or the first window of a sequential format.
func (d *detector) inspect(off int64, data []byte, limit int64) span {
	switch {
	case len(data) == 0 || limit <= 0:
		return span{}
	case off == 0 && !d.sniffed:
		return d.inspectHead(data, limit)
	case off+int64(len(data)) == d.size:
		return d.inspectTail(off, data, limit)
	}
	return span{}
}

func (d *detector) inspectHead(head []byte, limit int64) span {
	if len(head) < sniffBytes && int64(len(head)) < d.size {
		return span{}
	}
	d.sniffed = true
	named := d.kind
	d.kind = sniff(head, d.size)
	if d.kind == kindUnknown && !named.inOrder() || named == kindZips {
		d.kind = named
	}
	if d.kind == kindSafetensors {
		if n := headerBytes(head, d.size); n > int64(len(head)) {
			return span{off: int64(len(head)), n: min(n-int64(len(head)), limit)}
		}
	}
	if s := &d.streams[0]; d.clock == 1 && d.kind != named && s.reads == 1 {
		return d.request(s, limit) // the first read was handled under the wrong format
	}
	return span{}
}

func (d *detector) inspectTail(off int64, tail []byte, limit int64) span {
	n := footerBytes(tail)
	if n <= int64(len(tail)) || n > min(d.size, maxFooterBytes) {
		return span{}
	}
	from := d.size - n
	return span{off: from, n: min(off-from, limit)}
}

// sniff identifies a format from the start of the file.
func sniff(head []byte, size int64) kind {
	for _, m := range [...]struct {
		magic string
		kind  kind
	}{
		{"PAR1", kindParquet}, {"PARE", kindParquet}, {"ARROW1", kindArrow},
		{"PK\x03\x04", kindZip}, {"PK\x05\x06", kindZip},
		{"\x89HDF\r\n\x1a\n", kindHDF5}, {"\x1f\x8b", kindCompressed}, {"\x28\xb5\x2f\xfd", kindCompressed},
		{"\xfd7zXZ\x00", kindCompressed}, {"BZh", kindCompressed}, {"\x04\x22\x4d\x18", kindCompressed},
	} {
		if bytes.HasPrefix(head, []byte(m.magic)) {
			return m.kind
		}
	}
	switch {
	case isTar(head):
		return kindTar
	case headerBytes(head, size) > 0:
		return kindSafetensors
	case isRecord(head):
		return kindRecords
	}
	return kindUnknown
}

// isTar reports whether head starts with a tar header that has a valid checksum.
func isTar(head []byte) bool {
	const sumAt, sumBytes = 148, 8
	if len(head) < 512 || head[0] == 0 {
		return false
	}
	sum, want, digits := 0, 0, 0
	for i, c := range head[:512] {
		if i >= sumAt && i < sumAt+sumBytes {
			c = ' '
		}
		sum += int(c)
	}
	for _, c := range head[sumAt : sumAt+sumBytes] {
		switch {
		case c >= '0' && c <= '7':
			want = want<<3 | int(c-'0')
			digits = digits + 1
		case digits > 0:
			return sum == want
		}
	}
	return digits > 0 && sum == want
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

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// isRecord reports whether head starts with a TFRecord length and its masked CRC.
func isRecord(head []byte) bool {
	if len(head) < 12 {
		return false
	}
	crc := crc32.Checksum(head[:8], castagnoli)
	return binary.LittleEndian.Uint32(head[8:]) == (crc>>15|crc<<17)+0xa282ead8
}

// footerBytes returns the size of the Parquet, Arrow or zip footer that tail ends, or 0.
func footerBytes(tail []byte) int64 {
	end := len(tail)
	switch {
	case end >= 8 && (bytes.HasSuffix(tail, []byte("PAR1")) || bytes.HasSuffix(tail, []byte("PARE"))):
		return int64(binary.LittleEndian.Uint32(tail[end-8:])) + 8
	case end >= 10 && bytes.HasSuffix(tail, []byte("ARROW1")):
		return int64(binary.LittleEndian.Uint32(tail[end-10:])) + 10
	}
	const recordBytes, sizeAt = 22, 12 // zip end-of-central-directory record
	for at := end - recordBytes; at >= max(0, end-recordBytes-1<<16); at-- {
		if bytes.HasPrefix(tail[at:], []byte("PK\x05\x06")) {
			return int64(binary.LittleEndian.Uint32(tail[at+sizeAt:])) + int64(end-at)
		}
	}
	return 0
}
