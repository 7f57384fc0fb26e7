package objstore_test

import (
	"context"
	"fmt"
	"io"
	"testing"

	"go.uber.org/goleak"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestCount(t *testing.T) {
	_, f, info, _ := object(100)
	var stats objstore.Stats
	c := objstore.NewCount(f, &stats)
	f.Next(objstore.OpGet, objstoretest.Failure{Err: objstore.ErrThrottled}, objstoretest.Failure{Body: true, At: 30})
	for range 3 {
		_, _ = readAll(t.Context(), c, info, 0, 100) // the failures are counted below
	}
	_, _ = c.Head(t.Context(), "missing")
	_, _ = c.List(t.Context(), objstore.ListRequest{})
	got := fmt.Sprint(stats.Requests[objstore.OpGet][objstore.ClassOK].Load(), stats.Requests[objstore.OpGet][objstore.ClassThrottled].Load(),
		stats.Requests[objstore.OpHead][objstore.ClassNotExist].Load(), stats.Requests[objstore.OpList][objstore.ClassOK].Load(),
		stats.Bytes.Load())
	if want := "2 1 1 1 130"; got != want {
		t.Errorf("counted %s, want %s", got, want)
	}
}

func TestClassOf(t *testing.T) {
	for err, want := range map[error]objstore.Class{
		nil:                                   objstore.ClassOK,
		objstore.ErrNotExist:                  objstore.ClassNotExist,
		objstore.ErrClockSkew:                 objstore.ClassClockSkew,
		objstore.ErrInvalid:                   objstore.ClassInvalid,
		io.ErrUnexpectedEOF:                   objstore.ClassTransient,
		context.Canceled:                      objstore.ClassCanceled,
		&objstore.ThrottledError{Err: io.EOF}: objstore.ClassThrottled,
	} {
		if got := objstore.ClassOf(err); got != want {
			t.Errorf("%v: %v, want %v", err, got, want)
		}
		if wrapped := fmt.Errorf("get: %w", err); err != nil && objstore.ClassOf(wrapped) != want {
			t.Errorf("%v: %v, want %v", wrapped, objstore.ClassOf(wrapped), want)
		}
		if err != nil && objstore.IsPermanent(err) == (want == objstore.ClassThrottled || want == objstore.ClassTransient) {
			t.Errorf("%v: Final is %v", err, objstore.IsPermanent(err))
		}
	}
	for c := range objstore.NumClasses {
		if c.String() == "" {
			t.Errorf("class %d has no name", c)
		}
	}
}
