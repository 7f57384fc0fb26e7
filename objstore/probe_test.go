package objstore_test

import (
	"context"
	"errors"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/dir"
)

// lastSwapWins checks the condition of Swap too early.
type lastSwapWins struct{ objstore.Publisher }

func (w lastSwapWins) Swap(ctx context.Context, key string, data []byte, previous string) (string, error) {
	version, _ := w.Publisher.Swap(ctx, key, data, previous)
	return version, nil
}

// alteredPut passes the result of each overwrite through a function.
type alteredPut struct {
	objstore.Publisher
	result func(info objstore.Info, previous string, err error) (objstore.Info, error)
}

func (w alteredPut) Put(ctx context.Context, key string, content *io.SectionReader, previous string, saved objstore.Saved) (objstore.Info, error) {
	info, err := w.Publisher.Put(ctx, key, content, previous, saved)
	if previous == "" {
		return info, err
	}
	return w.result(info, previous, err)
}

// Package s3 tests the probe with a choice of forms.
func TestProbeOfOneForm(t *testing.T) {
	root := t.TempDir()
	store, err := dir.New(root)
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	w := store.Writer(new(objstore.WriteStats))
	ignoring := func(info objstore.Info, _ string, _ error) (objstore.Info, error) { return info, nil }
	refusing := func(info objstore.Info, _ string, _ error) (objstore.Info, error) { return info, objstore.ErrChanged }
	constant := func(_ objstore.Info, old string, err error) (objstore.Info, error) {
		return objstore.Info{ETag: old}, err
	}
	for _, c := range []struct {
		w       objstore.Publisher
		entries int
		want    error
		reason  string
	}{
		{w, 3, nil, ""},
		{lastSwapWins{w}, 2, errors.ErrUnsupported, "not atomic"},
		{alteredPut{w, ignoring}, 0, objstore.ErrInvalid, "ignores the condition"},
		{alteredPut{w, refusing}, 0, objstore.ErrInvalid, "refuses a valid request"},
		{alteredPut{w, constant}, 0, objstore.ErrInvalid, "does not change the ETag"},
	} {
		found, err := objstore.Probe(t.Context(), c.w, objstore.ProbeOptions{Register: true})
		if len(found) != c.entries || !errors.Is(err, c.want) || (err != nil && !strings.Contains(err.Error(), c.reason)) {
			t.Errorf("Probe = %v, %v; want %d entries and %v: %s", found, err, c.entries, c.want, c.reason)
		}
		if left, err := os.ReadDir(root); err != nil || len(left) > 0 {
			t.Errorf("the probe has left %v: %v", left, err)
		}
	}
}
