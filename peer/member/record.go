package member

import (
	"errors"
	"fmt"
	"math"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member/memberpb"
)

// MaxRecordBytes is memberlist's limit for node metadata.
const MaxRecordBytes = memberlist.MetaMaxSize

// Maximum lengths of the strings in a [Record]. A Kubernetes label value has at most 63 bytes.
const (
	MaxIDBytes   = 64
	MaxZoneBytes = 100
	MaxRackBytes = 100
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
	FirstJoin       uint64 // first start under this ID in Unix nanoseconds; 0 if it equals Start
	StampsSince     int64  // see [Member]

	ID   string // node ID
	Zone string
	Rack string

	CapacityBytes int64 // space for owned data; 0 if unknown
	Datasets      Datasets
}

// AppendBinary appends r to b as a memberpb.Record. The encoding fits in [MaxRecordBytes] if the
// strings are within their limits.
func (r Record) AppendBinary(b []byte) []byte {
	b, _ = proto.MarshalOptions{}.MarshalAppend(b, r.encode()) // only string fields can fail
	return b
}

func (r Record) encode() *memberpb.Record {
	var datasets *memberpb.Datasets
	hashes, listed := r.Datasets.Hashes()
	if listed {
		datasets = &memberpb.Datasets{Hashes: hashes}
	}
	return &memberpb.Record{
		ProtocolMin:          uint32(r.ProtocolMin),
		ProtocolMax:          uint32(r.ProtocolMax),
		Id:                   []byte(r.ID),
		Zone:                 []byte(r.Zone),
		Rack:                 []byte(r.Rack),
		PeerPort:             uint32(r.PeerPort),
		Weight:               uint32(r.Weight),
		CapacityBytes:        r.CapacityBytes,
		StartUnixNanos:       r.Start,
		FirstJoinUnixNanos:   r.FirstJoin,
		StampsSinceUnixNanos: uint64(r.StampsSince),
		Datasets:             datasets,
		NoOwner:              r.NoOwner,
		Restarting:           r.Restarting,
		Leaving:              r.Leaving,
		ChunkBytes:           uint32(r.Geometry.ChunkBytes),
		BlockBytes:           uint32(r.Geometry.BlockBytes),
		StripeThresholdBytes: uint64(r.StripeThreshold),
	}
}

var errRecord = errors.New("malformed member record")

// ParseRecord decodes the output of [Record.AppendBinary]. It ignores unknown fields, and returns an
// error if b is empty, malformed or has a field out of range.
func ParseRecord(b []byte) (Record, error) {
	if len(b) == 0 {
		return Record{}, errors.New("missing member record: not a Shardwell node")
	}
	var m memberpb.Record
	if len(b) > MaxRecordBytes || proto.Unmarshal(b, &m) != nil {
		return Record{}, errRecord
	}
	return decodeRecord(&m)
}

func decodeRecord(m *memberpb.Record) (Record, error) {
	switch {
	case m == nil,
		len(m.Id) == 0 || len(m.Id) > MaxIDBytes || len(m.Zone) > MaxZoneBytes || len(m.Rack) > MaxRackBytes,
		m.ProtocolMin > m.ProtocolMax || m.ProtocolMax > math.MaxUint8 || m.PeerPort > math.MaxUint16,
		m.Weight == 0 || m.Weight > MaxWeight,
		m.CapacityBytes < 0 || m.StripeThresholdBytes > chunk.MaxObjectBytes:
		return Record{}, errRecord
	}
	var datasets Datasets
	if m.Datasets != nil {
		datasets = NewDatasets(m.Datasets.Hashes)
	}
	return Record{
		ProtocolMin:     uint8(m.ProtocolMin),
		ProtocolMax:     uint8(m.ProtocolMax),
		ID:              string(m.Id),
		Zone:            string(m.Zone),
		Rack:            string(m.Rack),
		PeerPort:        uint16(m.PeerPort),
		Weight:          uint16(m.Weight),
		CapacityBytes:   m.CapacityBytes,
		Start:           m.StartUnixNanos,
		FirstJoin:       m.FirstJoinUnixNanos,
		StampsSince:     int64(m.StampsSinceUnixNanos),
		Datasets:        datasets,
		NoOwner:         m.NoOwner,
		Restarting:      m.Restarting,
		Leaving:         m.Leaving,
		Geometry:        chunk.Geometry{ChunkBytes: int64(m.ChunkBytes), BlockBytes: int64(m.BlockBytes)},
		StripeThreshold: int64(m.StripeThresholdBytes),
	}, nil
}

// sharedProtocol is the latest protocol of both version 0.7 and 0.8. Only members of 0.8 set StampsSince.
const sharedProtocol = 11

// mismatch describes why r is incompatible with the local record, or returns "".
func (own Record) mismatch(r Record) string {
	switch {
	case r.ProtocolMin > own.ProtocolMax || r.ProtocolMax < own.ProtocolMin:
		return fmt.Sprintf("it supports protocol %d to %d; this node supports %d to %d",
			r.ProtocolMin, r.ProtocolMax, own.ProtocolMin, own.ProtocolMax)
	case r.ProtocolMax == sharedProtocol && r.StampsSince == 0:
		return "it runs version 0.7; upgrade the cluster to 0.8 first"
	case r.Geometry.ChunkBytes != own.Geometry.ChunkBytes:
		return fmt.Sprintf("its chunk size is %d bytes; this node uses %d", r.Geometry.ChunkBytes,
			own.Geometry.ChunkBytes)
	case r.Geometry.BlockBytes != own.Geometry.BlockBytes:
		return fmt.Sprintf("its block size is %d bytes; this node uses %d", r.Geometry.BlockBytes,
			own.Geometry.BlockBytes)
	case r.StripeThreshold != own.StripeThreshold:
		return fmt.Sprintf("its stripe threshold is %d bytes; this node uses %d", r.StripeThreshold,
			own.StripeThreshold)
	}
	return ""
}
