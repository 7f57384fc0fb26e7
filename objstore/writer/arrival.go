package writer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/objstore"
)

// recoveredPrefix starts the name of a directory with the copies of an unfinished rename whose sources are gone.
const recoveredPrefix = ".shardwell-recovered-"

// maxSourceBytes bounds the content of a marker, which is a key.
const maxSourceBytes = 4 << 10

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

// hide starts the arrival of dir, and writes the name of its source into the marker. It leaves a directory with visible
// entries alone: an earlier call of MoveDir has revealed that one, and may have deleted some of the sources since.
func (w *Writer) hide(ctx context.Context, source, dir string) error {
	g, err := w.peek(ctx, dir)
	if err != nil || g.isArriving || g.hasEntries {
		return err
	}
	if g.isMarked { // a lookup would find that object first
		if err := w.RemoveDir(ctx, dir, objstore.AnyObject); err != nil {
			return err
		}
	}
	hint, marker := objstore.ArrivalKeys(dir)
	err = ForEach(ctx, []string{hint, w.cfg.Place.ArrivalSeal(dir)}, func(ctx context.Context, key string) error {
		return w.putText(ctx, Write{Key: key, MayReplace: true}, "")
	})
	if err != nil {
		return err
	}
	return w.putText(ctx, Write{Key: marker, MayReplace: true}, source)
}

// reveal ends the arrival of dir. The guard follows the deletion too, because another mount could have cleared the
// arrival just before it.
func (w *Writer) reveal(ctx context.Context, dir string, guard objstore.Guard) error {
	hint, marker := objstore.ArrivalKeys(dir)
	if err := guard(ctx); err != nil {
		return err
	}
	if err := w.Delete(ctx, marker, "", objstore.AnyObject); err != nil {
		return err
	}
	if err := guard(ctx); err != nil {
		return err
	}
	return ForEach(ctx, []string{hint, w.cfg.Place.ArrivalSeal(dir)}, func(ctx context.Context, key string) error {
		return w.Delete(ctx, key, "", objstore.AnyObject)
	})
}

// ClearArrival implements [objstore.Namespace]. Objects that a rename has not made stay, and become visible.
func (w *Writer) ClearArrival(ctx context.Context, dir string, guard objstore.Guard) error {
	g, err := w.peek(ctx, dir)
	if err != nil || !g.isArriving {
		return err
	}
	_, key := objstore.ArrivalKeys(dir)
	marker, err := w.bucket.Stat(ctx, key)
	if err != nil {
		return w.fail(objstore.OpHead, key, err)
	}
	arrival, err := objstore.CheckArrival(ctx, w.cfg.Place, w.bucket.List, dir)
	if err != nil {
		return w.fail(objstore.OpList, dir, err)
	}
	if arrival.IsHidden {
		source, _, err := w.Load(ctx, key, "", maxSourceBytes)
		if err != nil {
			return err
		}
		parent, name := path.Split(strings.TrimSuffix(dir, "/"))
		aside := fmt.Sprintf("%s%s%d/%s/", parent, recoveredPrefix, marker.ModTime.Unix(), name)
		if err := w.removeCopies(ctx, cmp.Or(string(source), arrival.Source), dir, aside, guard); err != nil {
			return err
		}
	}
	return w.reveal(ctx, dir, guard)
}

// removeCopies removes from dir what a rename of source has copied there. It deletes a copy only if its original still
// exists, and moves the others to the directory aside. source is "" if it is unknown.
func (w *Writer) removeCopies(ctx context.Context, source, dir, aside string, guard objstore.Guard) error {
	objects, dirs, err := w.list(ctx, dir)
	if err != nil {
		return err
	}
	copies := slices.DeleteFunc(objects, func(o Object) bool { return !copyIDForm.MatchString(o.User[WriteIDMark]) })
	err = ForEach(ctx, copies, func(ctx context.Context, o Object) error {
		if err := guard(ctx); err != nil {
			return err
		}
		name := strings.TrimPrefix(o.Key, dir)
		isSpare, err := w.isCopyOf(ctx, o, source+name)
		if err == nil && !isSpare {
			_, err = w.copyOnce(ctx, o, aside+name)
		}
		if err == nil {
			err = guard(ctx) // the copy may have taken long
		}
		if err != nil {
			return err
		}
		return w.Delete(ctx, o.Key, o.ETag, objstore.AnyObject)
	})
	if err != nil {
		return err
	}
	for _, below := range slices.Backward(dirs[1:]) {
		_ = w.RemoveDir(ctx, below, objstore.AnyObject) // it may have entries that stay
	}
	return nil
}

// isCopyOf reports whether a rename has made o from the current version of key.
func (w *Writer) isCopyOf(ctx context.Context, o Object, key string) (bool, error) {
	original, err := w.bucket.Stat(ctx, key)
	if errors.Is(err, objstore.ErrNotExist) || errors.Is(err, objstore.ErrPermission) {
		return false, nil
	}
	return err == nil && copyID(original) == o.User[WriteIDMark], w.fail(objstore.OpHead, key, err)
}

// putText makes the write c of a small object, unless the object exists.
func (w *Writer) putText(ctx context.Context, c Write, text string) error {
	c.Size = int64(len(text))
	return w.change(ctx, c.Key, func(ctx context.Context) error {
		_, err := w.put(ctx, c, strings.NewReader(text))
		if errors.Is(err, objstore.ErrChanged) {
			return nil
		}
		return err
	})
}
