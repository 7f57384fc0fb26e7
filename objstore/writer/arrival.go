package writer

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/objstore"
)

// copyIDForm matches the results of copyID, and not those of newWriteID.
var copyIDForm = regexp.MustCompile(`-[0-9a-f]{32}$`)

// A glimpse is what the first entries of a directory show.
type glimpse struct{ isArriving, isMarked, hasEntries bool }

func (w *Writer) peek(ctx context.Context, dir string) (g glimpse, _ error) {
	_, marker := objstore.ArrivalKeys(dir)
	for page, err := range objstore.Pages(ctx, w.bucket.List, objstore.ListRequest{Prefix: dir, Delimiter: "/"}) {
		if err != nil {
			return g, w.fail(objstore.OpList, dir, err)
		}
		g.hasEntries = len(page.Prefixes) > 0
		for _, object := range page.Objects {
			switch {
			case object.Key == dir:
				g.isMarked = true
			case object.Key == marker:
				g.isArriving = true
			case !objstore.IsTransient(object.Key):
				g.hasEntries = true
			}
		}
		if g.isArriving || g.hasEntries {
			break
		}
	}
	return g, nil
}

// hide starts the arrival of dir. It leaves a directory with visible entries alone: an earlier call of MoveDir has
// revealed that one, and may have deleted some of the sources since.
func (w *Writer) hide(ctx context.Context, dir string) error {
	g, err := w.peek(ctx, dir)
	if err != nil || g.isArriving || g.hasEntries {
		return err
	}
	if g.isMarked { // a lookup would find that object first
		if err := w.RemoveDir(ctx, dir); err != nil {
			return err
		}
	}
	hint, marker := objstore.ArrivalKeys(dir)
	if err := w.putEmpty(ctx, Write{Key: hint, MayReplace: true}); err != nil {
		return err
	}
	return w.putEmpty(ctx, Write{Key: marker, MayReplace: true})
}

// reveal ends the arrival of dir. The guard follows the deletion too, because another mount could have cleared the
// arrival just before it.
func (w *Writer) reveal(ctx context.Context, dir string, guard objstore.Guard) error {
	hint, marker := objstore.ArrivalKeys(dir)
	if err := guard(ctx); err != nil {
		return err
	}
	if err := w.Delete(ctx, marker, ""); err != nil {
		return err
	}
	if err := guard(ctx); err != nil {
		return err
	}
	return w.Delete(ctx, hint, "")
}

// ClearArrival implements [objstore.Namespace]. Objects that a rename has not made stay, and become visible.
func (w *Writer) ClearArrival(ctx context.Context, dir string, guard objstore.Guard) error {
	g, err := w.peek(ctx, dir)
	if err != nil || !g.isArriving {
		return err
	}
	objects, dirs, err := w.list(ctx, dir)
	if err != nil {
		return err
	}
	copies := slices.DeleteFunc(objects, func(o Object) bool { return !copyIDForm.MatchString(o.User[WriteIDMark]) })
	err = ForEach(ctx, copies, func(ctx context.Context, o Object) error {
		if err := guard(ctx); err != nil {
			return err
		}
		return w.Delete(ctx, o.Key, o.ETag)
	})
	if err != nil {
		return err
	}
	for _, below := range slices.Backward(dirs[1:]) {
		_ = w.RemoveDir(ctx, below) // it may have entries that stay
	}
	return w.reveal(ctx, dir, guard)
}

// putEmpty makes the write c of an empty object, unless the object exists.
func (w *Writer) putEmpty(ctx context.Context, c Write) error {
	return w.change(ctx, c.Key, func(ctx context.Context) error {
		_, err := w.put(ctx, c, strings.NewReader(""))
		if errors.Is(err, objstore.ErrChanged) {
			return nil
		}
		return err
	})
}
