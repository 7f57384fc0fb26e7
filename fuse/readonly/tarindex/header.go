package tarindex

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
)

const blockBytes = 512

// A header combines the header records of one member.
type header struct {
	name  string
	link  string
	kind  byte // a tar.Type constant
	data  int64
	size  int64 // data length
	next  int64 // offset of the next member's headers
	mtime int64
	pax   map[string]string
}

// sparse reports whether the member uses a GNU sparse format.
func (h *header) sparse() bool {
	if h.kind == tar.TypeGNUSparse {
		return true
	}
	for k := range h.pax {
		if strings.HasPrefix(k, "GNU.sparse.") {
			return true
		}
	}
	return false
}

// Offsets in a header block (POSIX.1-1988, ustar).
const (
	atSize = 124
	atTime = 136
	atSum  = 148
	atKind = 156
)

// headerExpansion bounds the memory that archive/tar uses per byte of headers. The worst case is a
// map of very short PAX records.
const headerExpansion = 10

// checksum sums a header block, treating the checksum field as spaces.
func checksum(b *[blockBytes]byte) (sum int64) {
	for i, c := range b {
		if i >= atSum && i < atKind {
			c = ' '
		}
		sum += int64(c)
	}
	return sum
}

func zero(b []byte) bool {
	for _, c := range b {
		if c != 0 {
			return false
		}
	}
	return true
}

func roundUp(n int64) int64 { return (n + blockBytes - 1) &^ (blockBytes - 1) }

// headerReader reads the headers of one member, in order.
type headerReader struct {
	r              io.ReaderAt
	reserve        func(bytes int64) error // receives the memory needed to parse what has been read
	start, at, end int64
	failed         error // error from r or reserve
	short          bool  // reached end
}

func (h *headerReader) Read(p []byte) (int, error) {
	if h.at >= h.end {
		h.short = true
		return 0, io.EOF
	}
	p = p[:min(int64(len(p)), h.end-h.at)]
	h.failed = h.reserve(headerExpansion * (h.at - h.start + int64(len(p))))
	if h.failed != nil {
		return 0, h.failed
	}
	n, err := h.r.ReadAt(p, h.at)
	h.at += int64(n)
	if n == len(p) {
		return n, nil
	}
	if err == nil || errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	h.failed = err
	return n, err
}

// errHeader means a header is malformed.
var errHeader = errors.New("invalid member header")

// readHeader parses the member at offset at. It returns format errors in err, and the errors of r
// and reserve in failed.
func readHeader(r io.ReaderAt, at, size int64, reserve func(bytes int64) error) (h header, err, failed error) {
	in := &headerReader{r: r, reserve: reserve, start: at, at: at, end: min(size, at+maxHeaderBytes)}
	got, err := tar.NewReader(in).Next()
	switch {
	case in.failed != nil:
		return h, nil, in.failed
	case in.short && in.end < size:
		return h, fmt.Errorf("headers of more than %d bytes", maxHeaderBytes), nil
	case in.short:
		return h, io.ErrUnexpectedEOF, nil
	case errors.Is(err, tar.ErrFieldTooLong):
		return h, errors.New("member name or PAX records exceed 1 MiB"), nil
	case err != nil && !errors.Is(err, tar.ErrInsecurePath):
		return h, errHeader, nil
	}
	h = header{name: got.Name, link: got.Linkname, kind: got.Typeflag, data: in.at, size: got.Size, pax: got.PAXRecords}
	if t := got.ModTime; !t.IsZero() {
		h.mtime = t.Unix()
	}
	switch {
	case h.kind == tar.TypeXGlobalHeader, noData(h.kind):
		h.next = roundUp(in.at)
	case h.sparse():
		var end int64
		end, err, failed = sparseEnd(r, at, in.at, size, &h)
		if err != nil || failed != nil {
			return h, err, failed
		}
		h.next = roundUp(end)
	case got.Size < 0 || got.Size > size:
		h.size, h.next = size, size+1 // truncated
	default:
		h.next = roundUp(in.at + got.Size)
	}
	return h, nil, nil
}

// noData reports whether a member type has no data, regardless of its size field.
func noData(kind byte) bool {
	switch kind {
	case tar.TypeLink, tar.TypeSymlink, tar.TypeChar, tar.TypeBlock, tar.TypeDir, tar.TypeFifo:
		return true
	}
	return false
}

// sparseEnd returns the end of a sparse member's data, which archive/tar does not expose. The
// headers start at offset at, and archive/tar has consumed up to read.
func sparseEnd(r io.ReaderAt, at, read, size int64, h *header) (end int64, err, failed error) {
	var b [blockBytes]byte
	for {
		if at+blockBytes > size {
			return 0, io.ErrUnexpectedEOF, nil
		}
		if n, err := r.ReadAt(b[:], at); n < len(b) {
			return 0, nil, err
		}
		n, ok := number(b[atSize:atTime])
		if !ok || n > size {
			return 0, errHeader, nil
		}
		switch b[atKind] {
		case tar.TypeXHeader, tar.TypeXGlobalHeader, tar.TypeGNULongName, tar.TypeGNULongLink:
			at = roundUp(at + blockBytes + n)
			continue
		case tar.TypeGNUSparse:
			return read + n, nil, nil // the sparse map precedes the data
		}
		if text, ok := h.pax["size"]; ok {
			n, err = strconv.ParseInt(text, 10, 64)
			if err != nil || n < 0 || n > size {
				return 0, errHeader, nil
			}
		}
		return at + blockBytes + n, nil, nil // the size includes any sparse map
	}
}

// number parses a size in octal or in GNU base-256 encoding.
func number(f []byte) (int64, bool) {
	if f[0]&0x80 == 0 {
		v, err := strconv.ParseInt(string(bytes.Trim(f, " \x00")), 8, 64)
		return v, err == nil && v >= 0
	}
	v := int64(f[0] & 0x3f)
	if f[0]&0x40 != 0 { // negative
		return 0, false
	}
	for _, c := range f[1:] {
		if v > 1<<54 {
			return 0, false
		}
		v = v<<8 | int64(c)
	}
	return v, true
}
