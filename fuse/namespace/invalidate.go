package namespace

import (
	"errors"
	"iter"
	"strings"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
)

// Invalidate expires the entries under a key prefix and the directories leading to it. Entries that turn out to be
// unchanged keep their IDs. If the log of a directory cannot be updated, Invalidate continues with the other
// directories and returns the joined errors.
func (ns *Namespace) Invalidate(prefix string) error {
	ns.src.invalidations.Add(1)
	var errs []error
	for _, d := range ns.src.Store.AllDirs() {
		if match, ok := namePrefix(d, prefix); ok {
			errs = append(errs, stateOf(d).invalidate(match))
		}
	}
	return errors.Join(errs...)
}

// A Link is a directory entry, identified by its parent and its name. It is unrelated to symbolic links.
type Link struct {
	Parent uint64
	Name   string
	Kind   tree.Kind // neither File nor Dir if deleted
}

// Links returns the names that Invalidate(prefix) affects.
func (ns *Namespace) Links(prefix string) iter.Seq[Link] {
	return func(yield func(Link) bool) {
		for _, d := range ns.src.Store.AllDirs() {
			match, ok := namePrefix(d, prefix)
			if ok && !yieldLinks(d, match, yield) {
				return
			}
		}
	}
}

func yieldLinks(d *dirlog.Dir, match string, yield func(Link) bool) bool {
	for i := range d.Indexes {
		v := d.View(i, false)
		if strings.HasPrefix(string(v.Name)+"/", match) && d.Current(i) == i &&
			!yield(Link{d.ID, string(v.Name), v.Kind}) {
			return false
		}
	}
	return true
}

// namePrefix converts a key prefix to the argument of d.Invalidate. It returns
// false if the prefix does not affect d.
func namePrefix(d *dirlog.Dir, prefix string) (string, bool) {
	rest, ok := strings.CutPrefix(prefix, d.Prefix)
	if !ok {
		return "", strings.HasPrefix(d.Prefix, prefix)
	}
	if i := strings.IndexByte(rest, '/'); i >= 0 {
		rest = rest[:i+1]
	}
	return rest, true
}
