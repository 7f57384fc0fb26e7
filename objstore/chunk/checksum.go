package chunk

import (
	"hash/crc32"
	"io"
)

// ExtendChecksum updates sum, a running [Checksum], with the bytes in more.
func ExtendChecksum(sum uint32, more []byte) uint32 { return crc32.Update(sum, castagnoli, more) }

// JoinChecksums returns the [Checksum] of two concatenated pieces of data, given the checksum of each piece and the
// length of the second.
//
// A CRC is the remainder of a polynomial over GF(2), so appending n bytes multiplies the first sum
// by x^(8n). The initial and final inversions cancel.
func JoinChecksums(first, second uint32, secondBytes int64) uint32 {
	for bit := 0; secondBytes>>bit != 0; bit++ {
		if secondBytes>>bit&1 != 0 {
			first = multiply(first, byteShifts[bit])
		}
	}
	return first ^ second
}

// byteShifts[i] is x^(8 * 2^i) modulo the Castagnoli polynomial.
var byteShifts = func() (shifts [63]uint32) {
	shifts[0] = 1 << (31 - 8)
	for i := 1; i < len(shifts); i++ {
		shifts[i] = multiply(shifts[i-1], shifts[i-1])
	}
	return shifts
}()

// multiply returns a*b modulo the Castagnoli polynomial. The highest bit is the coefficient of x^0.
func multiply(a, b uint32) (product uint32) {
	for ; a != 0; a <<= 1 {
		if a>>31 != 0 {
			product ^= b
		}
		b = b>>1 ^ (b&1)*crc32.Castagnoli // times x
	}
	return product
}

// A Checksummer provides precomputed checksums for file content, so that callers need not compute them again.
type Checksummer interface {
	// Checksum returns the [Checksum] of the n bytes at off, which must lie within the content. It may have to read
	// some of the bytes, and returns any read error.
	Checksum(off, n int64) (uint32, error)
}

// ChecksumAt returns the [Checksum] of the n bytes at off. If content is a [Checksummer], ChecksumAt asks it for the
// checksum, and otherwise reads the bytes. Errors from content are returned unchanged.
func ChecksumAt(content io.ReaderAt, off, n int64) (uint32, error) {
	known, ok := content.(Checksummer)
	if ok {
		return known.Checksum(off, n)
	}
	hash := crc32.New(castagnoli)
	_, err := io.CopyN(hash, io.NewSectionReader(content, off, n), n)
	return hash.Sum32(), err
}

// A LocalFile holds an object's content on a local disk. A cache can hard-link the file instead of copying it.
type LocalFile interface {
	Checksummer
	// Dir returns the directory to which the file's space is charged.
	Dir() string
	// IsCharged reports whether that charge still lasts. It must not block.
	IsCharged() bool
	// Link creates a hard link to the file at the path name. The linked file holds exactly the object's content and
	// never changes, so the caller must not modify it. If Link fails, the LocalFile remains readable.
	Link(name string) error
}
