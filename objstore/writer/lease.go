package writer

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// LoadLease implements [objstore.Leases].
func (w *Writer) LoadLease(ctx context.Context, key string) (data []byte, version string, err error) {
	return w.Load(ctx, key, "", objstore.MaxLeaseBytes)
}

// SwapLease implements [objstore.Leases].
func (w *Writer) SwapLease(ctx context.Context, key string, data []byte, previous string) (string, error) {
	if len(data) == 0 {
		return "", w.Delete(ctx, key, previous, objstore.AnyObject)
	}
	version, err := w.Swap(ctx, key, data, previous)
	if errors.Is(err, errors.ErrUnsupported) {
		return w.swapInTurn(ctx, Write{Key: key, Previous: previous}, data)
	}
	return version, err
}

// ClaimDir implements [objstore.Namespace]. The claim's ID becomes the write ID of the directory's marker.
func (w *Writer) ClaimDir(ctx context.Context, dir string, claim objstore.Claim) error {
	marks := map[string]string{MadeMark: formatTime(time.Now()), WriteIDMark: claim.ID}
	c := Write{Key: dir, User: marks}
	return w.change(ctx, dir, func(ctx context.Context) error {
		ctx, unanswered := watchAttempts(ctx)
		_, err := w.put(ctx, c, strings.NewReader(""))
		mayBeOwn := claim.IsRepeat || unanswered.Load()
		if !errors.Is(err, objstore.ErrChanged) || !mayBeOwn {
			return err
		}
		current, statErr := w.bucket.Stat(ctx, dir)
		switch {
		case statErr != nil:
			return asConflict(statErr)
		case current.User[WriteIDMark] == claim.ID:
			return nil
		}
		return err
	})
}
