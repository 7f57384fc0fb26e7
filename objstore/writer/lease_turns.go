package writer

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// On a server that ignores conditions, a write can only follow a check of the version. Writers of a lease therefore
// take turns for the two steps. Each stores a flag beside the lease, and then lists the flags. Of two writers, at least
// one sees the other's flag, and gives way.
const (
	forTurn = "turn" // see [objstore.TransientKey]
	// maxTurn bounds the requests of a turn.
	maxTurn = 15 * time.Second
	// flagLifetime is the age at which a flag is taken for that of a lost node.
	flagLifetime = 2 * maxTurn
)

// swapInTurn is like swap for a server that ignores the condition. It returns [objstore.ErrChanged] if another writer
// may have the turn.
func (w *Writer) swapInTurn(ctx context.Context, c Write, data []byte) (version string, err error) {
	prefix := objstore.TransientKey(c.Key, forTurn)
	flag := prefix + "-" + rand.Text()
	defer w.lowerFlag(ctx, flag)
	turn, cancel := context.WithTimeout(ctx, maxTurn)
	defer cancel()
	err = w.putText(turn, Write{Key: flag, MayReplace: true}, "1")
	if err == nil {
		err = w.checkAlone(turn, prefix, flag)
	}
	if err == nil {
		version, err = w.swap(turn, c, data)
	}
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		err = fmt.Errorf("write %s%s: %w", w.bucket.URI, c.Key, objstore.ErrUnavailable)
	}
	return version, err
}

// checkAlone returns [objstore.ErrChanged] unless own is the only raised flag with a prefix.
func (w *Writer) checkAlone(ctx context.Context, prefix, own string) error {
	var flags []objstore.Info
	for page, err := range objstore.Pages(ctx, w.bucket.List, objstore.ListRequest{Prefix: prefix, Delimiter: "/"}) {
		if err != nil {
			return w.fail(objstore.OpList, prefix, err)
		}
		flags = append(flags, page.Objects...)
	}
	i := slices.IndexFunc(flags, func(flag objstore.Info) bool { return flag.Key == own })
	if i < 0 {
		return fmt.Errorf("%w: the origin has neither conditions nor current listings", objstore.ErrInvalid)
	}
	for _, flag := range flags {
		switch {
		case flag.Key == own || flag.Size == 0:
		case flags[i].ModTime.Sub(flag.ModTime) > flagLifetime:
			w.lowerFlag(ctx, flag.Key)
		default:
			return objstore.ErrChanged
		}
	}
	return nil
}

// lowerFlag deletes a flag, or empties it if the credentials may not delete. A flag that stays expires.
func (w *Writer) lowerFlag(ctx context.Context, flag string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxTurn)
	defer cancel()
	if err := w.Delete(ctx, flag, "", objstore.AnyObject); errors.Is(err, objstore.ErrPermission) {
		_ = w.putText(ctx, Write{Key: flag, MayReplace: true}, "")
	}
}
