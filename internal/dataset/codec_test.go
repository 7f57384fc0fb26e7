package dataset

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// rapid.Make fills every field, so this test fails if a codec omits a new one.
func TestCodecsKeepEveryField(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		claim := rapid.Make[Claim]().Draw(t, "claim")
		claim.Policy %= evict.None + 1
		claim.Dataset.Prefix += "\xff"
		if got := decodeClaim(transmit(t, encodeClaim(claim))); got != claim {
			t.Errorf("claim = %+v", got)
		}
		key := rapid.Make[pinKey]().Draw(t, "pin key")
		value := rapid.Make[pinValue]().Draw(t, "pin value")
		if gotKey, got := decodePin(transmit(t, encodePin(key, value))); gotKey != key || got != value {
			t.Errorf("pin = %+v, %+v", gotKey, got)
		}
		res := rapid.Make[Reservation]().Draw(t, "reservation")
		if name, got := DecodeReservation(transmit(t, EncodeReservation(res.Name, res))); name != res.Name || got != res {
			t.Errorf("reservation = %q, %+v", name, got)
		}
		obj := rapid.Make[chunk.Object]().Draw(t, "object")
		obj.Key += "\xff"
		if id, got := decodeStale(transmit(t, encodeStale(obj.ID(), obj))); id != obj.ID() || got != obj {
			t.Errorf("stale version = %v, %+v", id, got)
		}
	})
}

// transmit returns a message as another process would receive it.
func transmit[M proto.Message](t *rapid.T, sent M) M {
	data, err := proto.Marshal(sent)
	if err != nil {
		t.Fatal(err)
	}
	received := sent.ProtoReflect().New().Interface().(M)
	if err := proto.Unmarshal(data, received); err != nil {
		t.Fatal(err)
	}
	return received
}
