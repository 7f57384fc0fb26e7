// Package varint encodes and decodes records of [encoding/binary] varints and strings.
//
// A [Decoder] is safe on untrusted input, and only [Decoder.Key] allocates. Callers read all fields and then check
// [Decoder.Whole] once.
package varint

import "encoding/binary"

// Append appends an unsigned varint.
func Append(b []byte, n uint64) []byte { return binary.AppendUvarint(b, n) }

// AppendSigned appends a zigzag-encoded varint.
func AppendSigned(b []byte, n int64) []byte { return binary.AppendVarint(b, n) }

// AppendText appends s, prefixed with its length.
func AppendText[T ~string | ~[]byte](b []byte, s T) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// AppendKey appends key with prefix compression: first the length of the prefix that key shares with previous, then the
// rest of key as in [AppendText]. This makes a sorted list of keys several times smaller.
func AppendKey(b []byte, previous, key string) []byte {
	n := 0
	for n < min(len(previous), len(key)) && previous[n] == key[n] {
		n++
	}
	return AppendText(Append(b, uint64(n)), key[n:])
}

// A Decoder reads values from a byte slice. After the first failure, all values are zero.
type Decoder struct {
	b   []byte
	bad bool
}

// NewDecoder returns a Decoder that reads b. The caller must not modify b while it is in use.
func NewDecoder(b []byte) Decoder { return Decoder{b: b} }

// Bad reports whether decoding has failed.
func (d *Decoder) Bad() bool { return d.bad }

// Whole reports whether the whole input was decoded without failure.
func (d *Decoder) Whole() bool { return !d.bad && len(d.b) == 0 }

// Left returns the number of unread bytes, which is 0 after a failure.
func (d *Decoder) Left() int { return len(d.b) }

// Fail marks the input as invalid.
func (d *Decoder) Fail() { d.b, d.bad = nil, true }

// Byte reads one byte.
func (d *Decoder) Byte() byte {
	if len(d.b) == 0 {
		d.Fail()
		return 0
	}
	c := d.b[0]
	d.b = d.b[1:]
	return c
}

// Number reads an unsigned varint. It accepts non-minimal encodings.
func (d *Decoder) Number() uint64 {
	v, n := binary.Uvarint(d.b)
	if n <= 0 {
		d.Fail()
		return 0
	}
	d.b = d.b[n:]
	return v
}

// Signed reads a zigzag-encoded varint.
func (d *Decoder) Signed() int64 {
	v, n := binary.Varint(d.b)
	if n <= 0 {
		d.Fail()
		return 0
	}
	d.b = d.b[n:]
	return v
}

// AtMost is like Number but fails if the value exceeds limit.
func (d *Decoder) AtMost(limit uint64) uint64 {
	n := d.Number()
	if n > limit {
		d.Fail()
		return 0
	}
	return n
}

// Count reads an element count. It fails if the count exceeds the input's length, so the result is
// a safe allocation size.
func (d *Decoder) Count() int { return int(d.AtMost(uint64(len(d.b)))) }

// Bytes reads n bytes. The result aliases the input.
func (d *Decoder) Bytes(n uint64) []byte {
	if n > uint64(len(d.b)) {
		d.Fail()
		return nil
	}
	s := d.b[:n]
	d.b = d.b[n:]
	return s
}

// Text reads a length-prefixed string of at most limit bytes. The result aliases the input.
func (d *Decoder) Text(limit uint64) []byte { return d.Bytes(d.AtMost(limit)) }

// Key reads a key that [AppendKey] wrote. previous must be the same as in that call.
func (d *Decoder) Key(previous string) string {
	shared := d.AtMost(uint64(len(previous)))
	return previous[:shared] + string(d.Bytes(d.Number()))
}
