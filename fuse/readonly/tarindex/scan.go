package tarindex

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"strings"
)

// A scan of small members reads every block, so it prefetches like a sequential read.
const (
	denseBlocks   = 4 // consecutive blocks that start prefetching
	prefetchBytes = 16 << 20
)

// A scanner builds an index from a tar's headers.
type scanner struct {
	size    int64
	reserve func(bytes int64) error
	next    int64 // offset of the next member's headers
	headers int
	done    bool
	b       *builder
	block   [blockBytes]byte
}

// scanHeaders indexes a tar of size bytes. As it grows, it passes its total memory use to
// reserve. It fails only if r or reserve does; format errors are recorded in the index.
func scanHeaders(r io.ReaderAt, size int64, reserve func(bytes int64) error) (*Index, error) {
	s := &scanner{size: size, reserve: reserve, b: newBuilder()}
	for !s.done {
		if err := s.member(r); err != nil {
			return nil, err
		}
	}
	return s.b.finish(), nil
}

func unlimited(int64) error { return nil }

// reserveHeaders reserves the index so far and n bytes for the next member's headers.
func (s *scanner) reserveHeaders(n int64) error { return s.reserve(s.b.x.Bytes() + n) }

// member reads the headers of one member.
func (s *scanner) member(r io.ReaderAt) error {
	switch left := s.size - s.next; {
	case left == 0 && s.next > 0:
		s.done = true // no end-of-archive marker
		return nil
	case left < blockBytes && s.next > 0 || left == 0:
		s.damaged("the tar ends in the middle of a header")
		return nil
	}
	b := s.block[:min(blockBytes, s.size-s.next)]
	if n, err := r.ReadAt(b, s.next); n < len(b) {
		if err == nil || errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		return err
	}
	if len(b) < blockBytes {
		s.damaged("") // too short to be a tar
		return nil
	}
	if zero(s.block[:]) {
		s.done = true
		return nil
	}
	h, err, failed := readHeader(r, s.next, s.size, s.reserveHeaders)
	switch {
	case failed != nil:
		return failed
	case errors.Is(err, io.ErrUnexpectedEOF):
		s.damaged("the tar ends in the middle of a header")
	case err != nil:
		s.damaged(fmt.Sprintf("at byte %d: %v", s.next, err))
	default:
		s.take(&h)
	}
	return s.reserveHeaders(0)
}

// damaged ends the scan at a format error.
func (s *scanner) damaged(why string) {
	s.done = true
	if s.headers > 0 {
		s.b.x.damage = why
		return
	}
	s.b = newBuilder() // nothing was found
	s.b.x.refused = refusal{kind: refusedNotTar}
	if how := compression(s.block[:]); how != "" {
		s.b.x.refused = refusal{kind: refusedCompressed, detail: how}
	} else if sum, ok := number(s.block[atSum : atSum+8]); ok && sum == checksum(&s.block) {
		s.b.x.refused = refusal{kind: refusedUnreadable, detail: why} // the first header has a valid checksum
	}
}

// take processes a header and advances past its member.
func (s *scanner) take(h *header) {
	s.headers++
	if h.kind == tar.TypeXGlobalHeader {
		for k := range h.pax {
			if k == "path" || k == "linkpath" || k == "size" || strings.HasPrefix(k, "GNU.sparse.") {
				s.damaged(fmt.Sprintf("at byte %d: unsupported global PAX record %.100q", s.next, k))
				return
			}
		}
		s.next = h.next
		return
	}
	s.show(h)
	if s.b.full() || s.headers > MaxHeaders {
		s.b = newBuilder()
		s.b.x.refused = refusal{kind: refusedTooLarge}
		s.done = true
		return
	}
	if h.next > s.size {
		s.done = true
		// The last member may lack its padding.
		if h.data+h.size > s.size || h.sparse() {
			s.b.x.damage = "the tar ends in the middle of a member"
		}
		return
	}
	s.next = h.next
}

func (s *scanner) show(h *header) {
	b := s.b
	path, reason := clean(h.name)
	switch {
	case reason != "":
	case h.kind == tar.TypeDir:
		b.add(member{path: path, mtime: h.mtime, dir: true})
		return
	case path == "":
		reason = reasonNoName
	case h.kind == tar.TypeLink:
		if b.link(path, h.link, h.mtime) {
			return
		}
		reason = reasonNoTarget
	case h.kind == tar.TypeSymlink:
		reason = reasonSymlink
	case h.kind == tar.TypeChar, h.kind == tar.TypeBlock, h.kind == tar.TypeFifo:
		reason = reasonSpecial
	case h.sparse():
		reason = reasonSparse
	case h.kind != tar.TypeReg && h.kind != tar.TypeCont:
		reason = reasonKind
	case h.size > s.size-h.data:
		reason = reasonCut
	default:
		b.add(member{path: path, off: h.data, size: h.size, mtime: h.mtime})
		return
	}
	b.omit(h.name, reason)
}

// compression returns the compression format that b starts with, or "".
func compression(b []byte) string {
	for _, k := range [...]struct{ magic, name string }{
		{"\x1f\x8b", "gzip"}, {"\x28\xb5\x2f\xfd", "zstd"}, {"\xfd7zXZ\x00", "xz"}, {"BZh", "bzip2"},
		{"\x04\x22\x4d\x18", "lz4"}, {"LZIP", "lzip"}, {"\x1f\x9d", "compress"}, {"\xff\x06\x00\x00sNaPpY", "snappy"},
	} {
		if strings.HasPrefix(string(b), k.magic) {
			return k.name
		}
	}
	return ""
}

// CompressedName returns the compression format that a tar's file name implies, if any.
func CompressedName(name string) (how string, ok bool) {
	for _, k := range [...]struct{ suffix, how string }{
		{".tar.gz", "gzip"}, {".tgz", "gzip"}, {".tar.zst", "zstd"}, {".tzst", "zstd"},
		{".tar.xz", "xz"}, {".txz", "xz"},
		{".tar.bz2", "bzip2"}, {".tbz2", "bzip2"}, {".tbz", "bzip2"}, {".tar.lz4", "lz4"}, {".tar.Z", "compress"},
	} {
		if strings.HasSuffix(name, k.suffix) {
			return k.how, true
		}
	}
	return "", false
}

// TarName reports whether name has a tar file extension.
func TarName(name string) bool { return strings.HasSuffix(name, ".tar") && name != ".tar" }

// Scan indexes a tar of size bytes, calling read for aligned blocks of blockBytes. It fails only if
// read does.
func Scan(size, blockBytes int64, read func(p []byte, off int64) error) (*Index, error) {
	return scanHeaders(newBlockReader(size, blockBytes, read), size, unlimited)
}

// A blockReader reads whole blocks and caches the last one.
type blockReader struct {
	size int64
	buf  []byte
	at   int64 // offset of the block in buf, or -1
	read func(p []byte, off int64) error

	prefetch func(off, n int64) // may be nil
	run      int                // consecutive blocks read
	ahead    int64              // end of the prefetched range
}

func newBlockReader(size, blockBytes int64, read func(p []byte, off int64) error) *blockReader {
	return &blockReader{size: size, buf: make([]byte, blockBytes), at: -1, read: read}
}

func (r *blockReader) ReadAt(p []byte, off int64) (int, error) {
	done := 0
	for done < len(p) {
		at := (off + int64(done)) / int64(len(r.buf)) * int64(len(r.buf))
		n := min(int64(len(r.buf)), r.size-at)
		if n <= 0 {
			return done, io.EOF
		}
		if at != r.at {
			if err := r.next(at, n); err != nil {
				return done, err
			}
		}
		done += copy(p[done:], r.buf[off+int64(done)-at:n])
	}
	return done, nil
}

// next reads another block.
func (r *blockReader) next(at, n int64) error {
	if at == r.at+int64(len(r.buf)) {
		r.run++
	} else {
		r.run, r.ahead = 0, 0
	}
	if r.prefetch != nil && r.run >= denseBlocks && at+prefetchBytes/2 > r.ahead {
		from := max(at+n, r.ahead)
		r.ahead = at + prefetchBytes
		r.prefetch(from, r.ahead-from)
	}
	r.at = -1
	if err := r.read(r.buf[:n], at); err != nil {
		return err
	}
	r.at = at
	return nil
}
