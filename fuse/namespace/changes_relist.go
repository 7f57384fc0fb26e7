package namespace

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// A listing is not atomic: it can show a new file and miss one that was written just before. A listing that shows a
// change therefore expires itself. If a program polls a growing directory, its next listing finds the next change, and
// the mount's metadata expires at every poll.
//
// A listing that finds no change ends this cycle. That is most likely right after the previous one, so the mount then
// repeats the listing at once, in the background.
const (
	// maxRelistings limits the repeats after one listing of a program.
	maxRelistings = 3
	// maxRelistedNames excludes directories that take so long to list that they would have changed again.
	maxRelistedNames = 4 * pageNames
	// After a repeat that finds more than maxRelistedChanges, the next is unlikely to find none.
	maxRelistedChanges = 3
)

// shouldRelist reports whether a listing that starts now should be repeated if it finds a change. That helps only if
// the previous listing has expired through nothing but its own changes. d.mu must be held.
func (ls *lister) shouldRelist(d *directory) bool {
	s := ls.src
	counts := d.log.Counts()
	return s.Consistency.Mode == ModeAuto && counts.Files+counts.Dirs <= maxRelistedNames &&
		remaining(d.listed, s.maxAge.entry) > 0 && d.history.revealed.Equal(s.changes.current().at)
}

// relistUntilUnchanged tries to give d a listing that is newer than all its known changes.
func (ls *lister) relistUntilUnchanged(ctx context.Context, d *directory) error {
	if !ls.src.Listings.Charge(listingBytes) {
		return nil
	}
	defer ls.src.Listings.Release(listingBytes)
	for range maxRelistings {
		d.mu.Lock()
		changed := ls.src.Store.RoundUp(d.history.changed)
		isCurrent := !d.listed.Before(changed)
		d.mu.Unlock()
		if isCurrent {
			return nil
		}
		if err := sleepUntil(ctx, changed); err != nil {
			return err
		}
		known := d.log.Len()
		if err := ls.relist(ctx, d, changed); err != nil || d.log.Len()-known > maxRelistedChanges {
			return err
		}
	}
	return nil
}

// relist lists d from pages that were requested at notBefore or later. It gives up if d has become too large.
func (ls *lister) relist(ctx context.Context, d *directory, notBefore time.Time) error {
	l := newListing(d.log, ls.src.Rules)
	list := func(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
		return ls.listPage(ctx, d, l, req, time.Since(notBefore))
	}
	for _, err := range d.pages(ctx, list) {
		if err != nil || l.count > maxRelistedNames {
			return err
		}
	}
	return nil
}
