package writeback

import (
	"reflect"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/internal/write/journal"
)

// rapid.Make fills every field, so this test fails if the encoding omits a new one.
func TestChangeKeepsEveryField(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := rapid.Make[journal.Change]().Draw(t, "change")
		want.Ops = append(want.Ops, journal.Op{Key: "\xff"})
		for i := range want.Ops {
			want.Ops[i].Kind %= journal.RemoveDir + 1
		}
		message := encodeChange(want)
		if _, err := proto.Marshal(message); err != nil {
			t.Fatal(err)
		}
		got, err := decodeChange(message)
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("decoded %+v, %v", got, err)
		}
	})
}
