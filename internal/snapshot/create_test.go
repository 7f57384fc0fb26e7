package snapshot

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/manifest"
)

func TestChangeDuringCreationIsDetected(t *testing.T) {
	a, b := objstore.Info{Key: "a", ETag: "1"}, objstore.Info{Key: "b", ETag: "1"}
	for want, second := range map[string][]objstore.Info{
		`"b" was removed`:  {a},
		`"b" was modified`: {a, {Key: "b", ETag: "2"}},
		`"c" was added`:    {a, b, {Key: "c", ETag: "1"}},
	} {
		objects := []objstore.Info{b, a}
		s := scanner{header: manifest.Header{Prefixes: []string{""}}}
		s.list = func(context.Context, objstore.ListRequest) (objstore.Page, error) {
			defer func() { objects = second }()
			return objstore.Page{Objects: objects}, nil
		}
		f, err := manifest.Scratch{Dir: t.TempDir()}.Create(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		d := Draft{scanner: &s, file: f}
		if err := d.write(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := d.Verify(t.Context()); !errors.Is(err, ErrUnstable) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want ErrUnstable with %s", err, want)
		}
	}
}
