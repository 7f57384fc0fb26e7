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
		rule := rapid.Make[Rule]().Draw(t, "rule")
		rule.Policy %= evict.None + 1
		rule.Dataset.Prefix += "\xff"
		if rapid.Bool().Draw(t, "is a user's pin") {
			rule.Rank, rule.Period, rule.Until = Pinned, 0, rule.Until|1
		} else {
			rule.Until, rule.LimitZone = 0, ""
		}
		if got := DecodeRule(transmit(t, EncodeRule(rule))); got != rule {
			t.Errorf("rule = %+v", got)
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
