package member

import (
	"bytes"
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member/memberpb"
	"github.com/shardwell/shardwell/peer/ring"
)

func anyRecord(t *rapid.T) Record {
	low := rapid.Uint8().Draw(t, "low")
	return Record{
		ProtocolMin: low, ProtocolMax: rapid.Uint8Min(low).Draw(t, "high"),
		NoOwner: rapid.Bool().Draw(t, "no owner"), Restarting: rapid.Bool().Draw(t, "restarting"), Leaving: rapid.Bool().Draw(t, "leaving"),
		PeerPort: rapid.Uint16().Draw(t, "port"), Weight: rapid.Uint16Range(1, MaxWeight).Draw(t, "weight"),
		Geometry: chunk.Geometry{
			ChunkBytes: int64(rapid.Uint32().Draw(t, "chunk")), BlockBytes: int64(rapid.Uint32().Draw(t, "block")),
		},
		StripeThreshold: rapid.Int64Range(0, chunk.MaxObjectBytes).Draw(t, "whole"),
		Start:           rapid.Uint64().Draw(t, "start"),
		StampsSince:     rapid.Int64().Draw(t, "stamps"),
		ID:              anyBytes(t, "id", 1, MaxIDBytes),
		Zone:            anyBytes(t, "zone", 0, MaxZoneBytes),
		Rack:            anyBytes(t, "rack", 0, MaxRackBytes),

		CapacityBytes: rapid.Int64Min(0).Draw(t, "capacity"),
		FirstJoin:     rapid.Uint64().Draw(t, "first join"),
		Datasets:      NewDatasets(rapid.SliceOfN(rapid.Uint32(), 0, 2*MaxDatasets).Draw(t, "datasets")),
	}
}

func TestLargestRecordFits(t *testing.T) {
	var hashes []uint32
	for i := range MaxDatasets {
		hashes = append(hashes, uint32(i))
	}
	r := Record{
		ProtocolMin: math.MaxUint8, ProtocolMax: math.MaxUint8, NoOwner: true, Restarting: true, Leaving: true,
		PeerPort: math.MaxUint16, Weight: MaxWeight, StripeThreshold: chunk.MaxObjectBytes,
		Geometry: chunk.Geometry{ChunkBytes: math.MaxUint32, BlockBytes: math.MaxUint32},
		Start:    math.MaxUint64, FirstJoin: math.MaxUint64, StampsSince: math.MaxInt64, CapacityBytes: math.MaxInt64,
		ID: strings.Repeat("i", MaxIDBytes), Zone: strings.Repeat("z", MaxZoneBytes),
		Rack: strings.Repeat("r", MaxRackBytes), Datasets: NewDatasets(hashes),
	}
	if n := len(r.AppendBinary(nil)); n > MaxRecordBytes || r.Datasets == (Datasets{}) {
		t.Errorf("%d bytes with datasets %v", n, r.Datasets)
	}
	if NewDatasets(append(hashes, MaxDatasets)) != (Datasets{}) {
		t.Error("a set that does not fit must stand for any dataset")
	}
}

func anyBytes(t *rapid.T, label string, least, most int) string {
	return string(rapid.SliceOfN(rapid.Byte(), least, most).Draw(t, label))
}

func TestRecordRoundTrip(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		r := anyRecord(rt)
		b := r.AppendBinary(nil)
		if len(b) > MaxRecordBytes {
			rt.Fatalf("%d bytes", len(b))
		}
		got, err := ParseRecord(b)
		if err != nil || got != r {
			rt.Fatalf("%+v, %v; want %+v", got, err, r)
		}
		// Unknown fields are ignored.
		if more, err := ParseRecord(append(b, 0xf8, 0x07, 1)); err != nil || more != r {
			rt.Fatalf("with more fields: %+v, %v", more, err)
		}
	})
}

func TestWeightsAndIDsFitTheRing(t *testing.T) {
	if MaxWeight > ring.MaxWeight || MaxIDBytes != ring.MaxIDBytes {
		t.Error("the limits differ from those of peer/ring")
	}
}

func TestParseRecordErrors(t *testing.T) {
	good := Record{Weight: 1, ID: "node", Zone: "z", Rack: "r"}.AppendBinary(nil)
	for _, cut := range []int{0, 1, len(good) - 2, len(good) - 1} {
		if _, err := ParseRecord(good[:cut]); err == nil {
			t.Errorf("a record cut to %d bytes was accepted", cut)
		}
	}
	for _, field := range []*memberpb.Record{
		{Id: make([]byte, MaxIDBytes+1)},
		{Zone: make([]byte, MaxZoneBytes+1)},
		{Rack: make([]byte, MaxRackBytes+1)},
		{ProtocolMin: 1},
		{ProtocolMax: 1 << 8},
		{PeerPort: 1 << 16},
		{Weight: MaxWeight + 1},
		{CapacityBytes: -1},
		{StripeThresholdBytes: chunk.MaxObjectBytes + 1},
	} {
		b, _ := proto.MarshalOptions{}.MarshalAppend(bytes.Clone(good), field) // the last value of a field counts
		if _, err := ParseRecord(b); err == nil {
			t.Errorf("a record with %v was accepted", field)
		}
	}
	if _, err := ParseRecord(append(good, make([]byte, MaxRecordBytes)...)); err == nil {
		t.Error("a record that is too long was accepted")
	}
}

func FuzzParseRecord(f *testing.F) {
	f.Add([]byte{})
	f.Add(Record{Weight: 1, ID: "node", Zone: "z", Rack: "r"}.AppendBinary(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := ParseRecord(b)
		if err != nil {
			return
		}
		again, err := ParseRecord(r.AppendBinary(nil))
		if err != nil || again != r {
			t.Errorf("%+v, then %+v, %v", r, again, err)
		}
	})
}

func TestAbsentRoundTrip(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		want := absentMember{
			name: anyBytes(rt, "name", 0, nameMaxBytes),
			addr: netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, rapid.Byte().Draw(rt, "ip")}), rapid.Uint16().Draw(rt, "port")),
			rec:  anyRecord(rt),
			left: time.Duration(rapid.IntRange(0, 1e6).Draw(rt, "left")) * time.Millisecond,
		}
		b := encodeAbsent([]absentMember{want, want})
		got, err := parseAbsent(b)
		if err != nil || len(got) != 2 || got[0] != want || got[1] != want {
			rt.Fatalf("%+v, %v; want twice %+v", got, err, want)
		}
	})
}

func FuzzParseAbsent(f *testing.F) {
	a := absentMember{process{name: "n", addr: netip.MustParseAddrPort("[fd00::1]:7946"), rec: Record{Weight: 1, ID: "x"}}, time.Minute}
	f.Add(encodeAbsent([]absentMember{a}))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		list, err := parseAbsent(b)
		if err == nil && len(list) > min(maxAbsent, len(b)/len("0.0.0.0:0")) {
			t.Errorf("decoded %d members from %d bytes", len(list), len(b))
		}
	})
}

func TestFirstJoinIsNotAfterTheStart(t *testing.T) {
	const start = 100
	for saved, want := range map[uint64]int64{0: start, 40: 40, 1 << 62: start} {
		p := process{rec: Record{FirstJoin: saved, Start: start}}
		if got := p.member("").FirstJoined; got != want {
			t.Errorf("saved time %d: FirstJoined = %d, want %d", saved, got, want)
		}
	}
}
