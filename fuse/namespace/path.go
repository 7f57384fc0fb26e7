package namespace

import (
	"context"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
)

// A file that exists shows that the directories above it exist, so an open needs no request for those. A name that is
// missing shows nothing of the kind: a directory above it may have become a link.

// PassDir returns the entry of a known directory without verifying it, or false if it cannot. It is for a caller that
// is opening a file below the directory, because the lookup of that file verifies its path too. If the caller opens the
// directory itself after all, it must call [Namespace.CheckDir].
func (ns *Namespace) PassDir(parent uint64, name string) (Entry, bool) {
	d := ns.src.Store.Known(parent)
	if d == nil || !ns.src.lookupNeedsList() {
		return Entry{}, false
	}
	dir, ok := findDir(d, name)
	if !ok || d.Verified(dir.index).IsZero() || ns.src.hides(stateOf(d), result{ref: dir}) {
		return Entry{}, false
	}
	return ns.entry(result{ref: dir}), true
}

// CheckDir returns [ErrStale] if a directory has ceased to exist, and otherwise the errors of [Namespace.Lookup].
func (ns *Namespace) CheckDir(ctx context.Context, id uint64) error {
	d, index := ns.src.Store.Owner(id)
	if d == nil || !ns.src.lookupNeedsList() {
		return nil
	}
	e, err := ns.Lookup(ctx, d.ID, string(d.View(index, false).Name))
	if err == nil && e.ID != id {
		return ErrStale
	}
	return err
}

// expiredAbove returns the directories on the path to d, including d, whose entries have expired. The outermost is
// last.
func (ns *Namespace) expiredAbove(d *dirlog.Dir) (expired []ref) {
	for ns.src.lookupNeedsList() {
		parent, index := ns.src.Store.Owner(d.ID)
		if parent == nil {
			break
		}
		if r := (ref{parent, index}); ns.src.result(r).ttl < 0 {
			expired = append(expired, r)
		}
		d = parent
	}
	return expired
}

// checkPath returns [ErrStale] if d or a directory above it has been replaced by a file or link.
func (ns *Namespace) checkPath(ctx context.Context, d *dirlog.Dir) error {
	for _, dir := range ns.expiredAbove(d) {
		r, err := ns.lookup(ctx, dir.dir, string(dir.view().Name))
		switch {
		case err != nil:
			return err
		case r.missing():
		case r.view().Kind == tree.Dir: // which confirms those above it
			return nil
		default:
			return ErrStale
		}
	}
	return nil
}
