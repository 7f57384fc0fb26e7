package transfer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// FrameHeaderBytes is the encoded size of a [FrameHeader].
const FrameHeaderBytes = 16

// ErrMalformed indicates a response that violates the protocol.
var ErrMalformed = errors.New("malformed response from peer")

// A FrameHeader precedes each block on the wire.
type FrameHeader struct {
	Block   uint32 // index within the object
	Length  uint32 // payload bytes
	CRC     uint32 // CRC32C of the payload
	Hit     bool   // the server had the block when the request arrived
	Charged bool   // the block's length counts toward the requester's Request.Cost
}

// The flags of a frame.
const (
	flagHit = 1 << iota
	flagCharged
)

// Append appends the wire encoding of h to b.
func (h FrameHeader) Append(b []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, h.Block)
	b = binary.LittleEndian.AppendUint32(b, h.Length)
	b = binary.LittleEndian.AppendUint32(b, h.CRC)
	var flags uint32
	if h.Hit {
		flags |= flagHit
	}
	if h.Charged {
		flags |= flagCharged
	}
	return binary.LittleEndian.AppendUint32(b, flags)
}

// ParseFrameHeader decodes the output of [FrameHeader.Append]. It returns [ErrMalformed] for a
// wrong length or reserved bits that are set.
func ParseFrameHeader(b []byte) (FrameHeader, error) {
	if len(b) != FrameHeaderBytes {
		return FrameHeader{}, fmt.Errorf("%w: frame header of %d bytes", ErrMalformed, len(b))
	}
	flags := binary.LittleEndian.Uint32(b[12:])
	if flags&^(flagHit|flagCharged) != 0 {
		return FrameHeader{}, fmt.Errorf("%w: reserved bits of a frame are not zero", ErrMalformed)
	}
	return FrameHeader{
		Block:   binary.LittleEndian.Uint32(b[0:]),
		Length:  binary.LittleEndian.Uint32(b[4:]),
		CRC:     binary.LittleEndian.Uint32(b[8:]),
		Hit:     flags&flagHit != 0,
		Charged: flags&flagCharged != 0,
	}, nil
}

// heartbeatFrames is the number of heartbeat frames in every response. A fixed count allows a
// Content-Length, which sendfile requires. Unused heartbeats precede the last block.
const heartbeatFrames = 32

// noBlock is the block index of a heartbeat frame.
const noBlock = ^uint32(0)

var heartbeat = FrameHeader{Block: noBlock}

// bodyBytes returns the Content-Length of the response for a span.
func bodyBytes(g chunk.Geometry, size int64, s chunk.Span) int64 {
	_, n := g.Bytes(size, s)
	return n + (int64(s.Count)+heartbeatFrames)*FrameHeaderBytes
}

// A frameReader decodes and validates a response body.
type frameReader struct {
	r          io.Reader
	geometry   chunk.Geometry
	size       int64 // object size
	span       chunk.Span
	missing    chunk.BlockSet
	heartbeats int // count so far
}

func newFrameReader(r io.Reader, g chunk.Geometry, size int64, span chunk.Span) *frameReader {
	return &frameReader{r: r, geometry: g, size: size, span: span, missing: chunk.NewBlockSet(g, span)}
}

// A CorruptError reports a block that failed its checksum.
type CorruptError struct{ Block uint32 }

func (e *CorruptError) Error() string { return fmt.Sprintf("block %d: %v", e.Block, chunk.ErrCorrupt) }

// Unwrap returns chunk.ErrCorrupt.
func (e *CorruptError) Unwrap() error { return chunk.ErrCorrupt }

// head reads and validates the next block's header. It returns io.EOF after the last block and
// io.ErrUnexpectedEOF if the body ends early.
func (f *frameReader) head() (FrameHeader, error) {
	if f.missing.Empty() {
		return FrameHeader{}, f.end()
	}
	h, err := f.header()
	if err != nil {
		return FrameHeader{}, err
	}
	if want := f.geometry.BlockLen(f.size, h.Block); !f.span.Contains(h.Block) || int(h.Length) != want {
		return FrameHeader{}, fmt.Errorf("%w: block %d of %d bytes for %v", ErrMalformed, h.Block, h.Length, f.span)
	}
	if !f.missing.Remove(h.Block) {
		return FrameHeader{}, fmt.Errorf("%w: duplicate block %d", ErrMalformed, h.Block)
	}
	return h, nil
}

// end returns io.EOF if the body ends where it should.
func (f *frameReader) end() error {
	if f.heartbeats != heartbeatFrames {
		return fmt.Errorf("%w: %d heartbeats", ErrMalformed, f.heartbeats)
	}
	var one [1]byte
	if n, err := io.ReadFull(f.r, one[:]); n == 0 {
		return err
	}
	return fmt.Errorf("%w: data after the last block", ErrMalformed)
}

// block reads the payload for h into buf and verifies it.
func (f *frameReader) block(h FrameHeader, buf []byte) (chunk.Block, error) {
	data := buf[:h.Length]
	if _, err := io.ReadFull(f.r, data); err != nil {
		return chunk.Block{}, truncated(err)
	}
	if chunk.Checksum(data) != h.CRC {
		return chunk.Block{}, &CorruptError{Block: h.Block}
	}
	b := chunk.Block{Index: h.Block, CRC: h.CRC, Data: data}
	if h.Hit {
		b.Route = chunk.RoutePeerCache
	}
	return b, nil
}

// header returns the next header that is not a heartbeat.
func (f *frameReader) header() (FrameHeader, error) {
	for {
		var head [FrameHeaderBytes]byte
		if _, err := io.ReadFull(f.r, head[:]); err != nil {
			return FrameHeader{}, truncated(err)
		}
		h, err := ParseFrameHeader(head[:])
		if err != nil || h.Block != noBlock || h.Length != 0 {
			return h, err
		}
		f.heartbeats++
		if f.heartbeats > heartbeatFrames {
			return h, fmt.Errorf("%w: more than %d heartbeats", ErrMalformed, heartbeatFrames)
		}
	}
}

// truncated converts io.EOF to io.ErrUnexpectedEOF.
func truncated(err error) error {
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}
