package objstore_test

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore"
)

func TestLoadsAreCharged(t *testing.T) {
	const limit = 1 << 20
	for size, concurrent := range map[int64]int{100: 5, limit / 4: 2, -1: 1} {
		synctest.Test(t, func(t *testing.T) {
			b := budget.New()
			b.SetLimit(budget.Memory, 2*limit)
			reading := make(chan struct{}, 5)
			for range cap(reading) {
				r, w := io.Pipe()
				defer w.Close()
				go func() { _, _ = objstore.ReadAll(t.Context(), b, r, size, 2*limit) }()
				go func() {
					_, _ = w.Write([]byte{0})
					reading <- struct{}{}
				}()
			}
			synctest.Wait()
			if len(reading) != concurrent {
				t.Errorf("size %d: %d concurrent loads, want %d", size, len(reading), concurrent)
			}
		})
	}
	for _, size := range []int64{-1, 1, 4} {
		if _, err := objstore.ReadAll(t.Context(), nil, strings.NewReader("data"), size, 3); !errors.Is(err, objstore.ErrInvalid) {
			t.Errorf("declared size %d: error = %v, want ErrInvalid", size, err)
		}
	}
}
