package journal

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/objstore"
)

// probeWriters is the number of concurrent writes of which at most one may succeed.
const probeWriters = 8

// Probe tests the conditional writes of an origin with a temporary object under prefix. The error
// wraps [errors.ErrUnsupported] if they cannot protect a journal. A test cannot prove that they
// are atomic, but it detects constant ETags and most servers that check before they write.
func Probe(ctx context.Context, w objstore.Publisher, prefix string) (err error) {
	key := prefix + objstore.TempPrefix + rand.Text()
	version, err := w.Swap(ctx, key, []byte(rand.Text()), "")
	if err != nil && !errors.Is(err, objstore.ErrChanged) {
		return err
	}
	defer func() { err = errors.Join(err, w.Delete(ctx, key, "")) }()
	_, loaded, loadErr := w.Load(ctx, key, "", maxBytes)
	if loadErr != nil {
		return loadErr
	} else if err == nil && loaded != version {
		return fmt.Errorf("the origin returns different ETags for PUT and GET: %w", errors.ErrUnsupported)
	}
	var group errgroup.Group
	var winners atomic.Int32
	for range probeWriters {
		group.Go(func() error {
			_, err := w.Swap(ctx, key, []byte(rand.Text()), loaded)
			if err == nil {
				winners.Add(1)
			} else if errors.Is(err, objstore.ErrChanged) {
				return nil
			}
			return err
		})
	}
	if err := group.Wait(); err != nil || winners.Load() <= 1 {
		return err
	}
	return fmt.Errorf("the origin's conditional writes are not atomic: %w", errors.ErrUnsupported)
}
