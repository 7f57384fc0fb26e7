package member

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/hashicorp/memberlist"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// MaxRecordBytes is memberlist's limit for node metadata.
const MaxRecordBytes = memberlist.MetaMaxSize

// Maximum lengths of the strings in a [Record]. A Kubernetes label value has at most 63 bytes.
const (
	MaxIDBytes   = 64
	MaxZoneBytes = 100
	MaxRackBytes = 100
)

// recordLayout is the format version. Decoders ignore trailing bytes, so fields can be appended
// without changing it.
const recordLayout = 1

// Encoded record flags.
const (
	flagNoOwner = 1 << iota
	flagRestarting
	flagLeaving
)

// A Record is the metadata that a member gossips about itself.
type Record struct {
	ProtocolMin, ProtocolMax uint8 // supported peer protocol versions

	NoOwner    bool // owns no data
	Restarting bool // stopping temporarily; stays in the ring
	Leaving    bool // leaves the ring when it stops

	PeerPort        uint16
	Weight          uint16
	Geometry        chunk.Geometry
	StripeThreshold int64  // objects up to this many bytes have a single owner
	Start           uint64 // process start in Unix nanoseconds; orders processes with the same ID

	ID   string // node ID
	Zone string
	Rack string

	CapacityBytes int64 // space for owned data; 0 if unknown
}

// recordFixedBytes is the encoded size of the fields before the strings.
const recordFixedBytes = 4 + 2 + 2 + 4 + 4 + 8 + 8

// AppendBinary appends the little-endian encoding of r to b. The fields are: format version,
// minimum and maximum protocol, flags (u8 each); peer port, weight (u16); chunk size, block size
// (u32); stripe threshold, start (u64); ID, zone, rack (u8 length and bytes); capacity (u64). The
// result fits in [MaxRecordBytes] if the strings are within their limits.
func (r Record) AppendBinary(b []byte) []byte {
	var flags byte
	if r.NoOwner {
		flags |= flagNoOwner
	}
	if r.Restarting {
		flags |= flagRestarting
	}
	if r.Leaving {
		flags |= flagLeaving
	}
	b = append(b, recordLayout, r.ProtocolMin, r.ProtocolMax, flags)
	b = binary.LittleEndian.AppendUint16(b, r.PeerPort)
	b = binary.LittleEndian.AppendUint16(b, r.Weight)
	b = binary.LittleEndian.AppendUint32(b, uint32(r.Geometry.ChunkBytes))
	b = binary.LittleEndian.AppendUint32(b, uint32(r.Geometry.BlockBytes))
	b = binary.LittleEndian.AppendUint64(b, uint64(r.StripeThreshold))
	b = binary.LittleEndian.AppendUint64(b, r.Start)
	for _, s := range [...]string{r.ID, r.Zone, r.Rack} {
		b = append(b, byte(len(s)))
		b = append(b, s...)
	}
	return binary.LittleEndian.AppendUint64(b, uint64(r.CapacityBytes))
}

var errRecord = errors.New("malformed member record")

// ParseRecord decodes the output of [Record.AppendBinary].
func ParseRecord(b []byte) (Record, error) {
	var r Record
	if len(b) < 1 {
		return r, errors.New("missing member record: not a Shardwell node")
	}
	if b[0] != recordLayout {
		return r, fmt.Errorf("member record has layout %d, want %d", b[0], recordLayout)
	}
	if len(b) > MaxRecordBytes || len(b) < recordFixedBytes {
		return r, errRecord
	}
	r.ProtocolMin, r.ProtocolMax = b[1], b[2]
	r.NoOwner = b[3]&flagNoOwner != 0
	r.Restarting = b[3]&flagRestarting != 0
	r.Leaving = b[3]&flagLeaving != 0
	r.PeerPort = binary.LittleEndian.Uint16(b[4:])
	r.Weight = binary.LittleEndian.Uint16(b[6:])
	r.Geometry.ChunkBytes = int64(binary.LittleEndian.Uint32(b[8:]))
	r.Geometry.BlockBytes = int64(binary.LittleEndian.Uint32(b[12:]))
	whole := binary.LittleEndian.Uint64(b[16:])
	r.Start = binary.LittleEndian.Uint64(b[24:])
	if whole > chunk.MaxObjectBytes {
		return Record{}, errRecord
	}
	r.StripeThreshold = int64(whole)
	b = b[recordFixedBytes:]
	for _, f := range [...]struct {
		to  *string
		max int
	}{{&r.ID, MaxIDBytes}, {&r.Zone, MaxZoneBytes}, {&r.Rack, MaxRackBytes}} {
		if len(b) < 1 || int(b[0]) > f.max || len(b) < 1+int(b[0]) {
			return Record{}, errRecord
		}
		*f.to = string(b[1 : 1+int(b[0])])
		b = b[1+int(b[0]):]
	}
	switch {
	case len(b) == 0: // capacity is optional
	case len(b) < 8:
		return Record{}, errRecord
	default:
		r.CapacityBytes = int64(binary.LittleEndian.Uint64(b))
	}
	if r.CapacityBytes < 0 || r.ID == "" || r.Weight == 0 || r.Weight > MaxWeight || r.ProtocolMin > r.ProtocolMax {
		return Record{}, errRecord
	}
	return r, nil
}

// mismatch describes why r is incompatible with the local record, or returns "".
func (own Record) mismatch(r Record) string {
	switch {
	case r.ProtocolMin > own.ProtocolMax || r.ProtocolMax < own.ProtocolMin:
		return fmt.Sprintf("it supports protocol %d to %d; this node supports %d to %d",
			r.ProtocolMin, r.ProtocolMax, own.ProtocolMin, own.ProtocolMax)
	case r.Geometry.ChunkBytes != own.Geometry.ChunkBytes:
		return fmt.Sprintf("its chunk size is %d bytes; this node uses %d", r.Geometry.ChunkBytes, own.Geometry.ChunkBytes)
	case r.Geometry.BlockBytes != own.Geometry.BlockBytes:
		return fmt.Sprintf("its block size is %d bytes; this node uses %d", r.Geometry.BlockBytes, own.Geometry.BlockBytes)
	case r.StripeThreshold != own.StripeThreshold:
		return fmt.Sprintf("its stripe threshold is %d bytes; this node uses %d", r.StripeThreshold, own.StripeThreshold)
	}
	return ""
}
