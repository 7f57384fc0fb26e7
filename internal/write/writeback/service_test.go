package writeback

import (
	"fmt"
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

func TestViewKeepsEveryField(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		query := rapid.Make[journal.Query]().Draw(t, "query")
		query.Scope %= journal.WholeTree + 1
		gotQuery, err := decodeQuery(encodeQuery(query))
		if err != nil || fmt.Sprint(gotQuery) != fmt.Sprint(query) {
			t.Errorf("decoded %+v, %v", gotQuery, err)
		}
		view := rapid.Make[journal.View]().Draw(t, "view")
		view.Entries = append(view.Entries, journal.Entry{Position: 1})
		for i := range view.Entries {
			view.Entries[i].Kind %= journal.RemoveDir + 1
		}
		gotView, err := decodeView(encodeView(&view))
		if err != nil || !reflect.DeepEqual(gotView, &view) {
			t.Errorf("decoded %+v, %v", gotView, err)
		}
	})
}
