package writable

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/objstore"
)

const (
	// maxNamedLosses covers the ranks of a node. The log names all files.
	maxNamedLosses = 16
	// maxLossRunes keeps a [Progress] within 16 KiB, even if JSON escapes every character.
	maxLossRunes = 2400
)

// A loss is a file whose changes were not stored under its name.
type loss struct {
	path  string
	at    time.Time
	cause error
	place atomic.Value // UnsavedDir if that has a copy or is about to get one, a path on the node's disk, or ""
}

// losses holds the latest losses of a mount, newest first. Only their number survives a restart.
type losses struct {
	mu     sync.Mutex
	latest []*loss
}

func (l *losses) add(lost *loss) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.latest = slices.Insert(l.latest[:min(len(l.latest), maxNamedLosses-1)], 0, lost)
}

// describe names up to n losses.
func (l *losses) describe(n int) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var parts []string
	for _, lost := range l.latest[:min(len(l.latest), n)] {
		outcome := "dropped"
		if place, _ := lost.place.Load().(string); place != "" {
			outcome = "set aside in " + place
		}
		parts = append(parts,
			fmt.Sprintf("%q was %s at %s (%v)", lost.path, outcome, lost.at.Format(time.RFC3339), lost.cause))
	}
	return strings.ToValidUTF8(fmt.Sprintf("%.*s", maxLossRunes, strings.Join(parts, "; ")), "?")
}

// FailedSaves describes the most recent files whose changes were not stored, and why. It returns "" if there are none.
// It does not block.
func (c *core) FailedSaves() string { return c.losses.describe(maxNamedLosses) }

func (c *core) root() *node { return c.nodes.get(gofuse.FUSE_ROOT_ID) }

// recordLoss reports that the changes to the file will not be stored under its name.
func (f file) recordLoss(cause error) {
	s := f.current()
	c := f.fs
	if s.isAttached() {
		c.nodes.lost.Add(s.key, s.Writer)
	}
	wasKilled := errors.Is(cause, errKilled) || errors.Is(cause, errMountEnded)
	if wasKilled && f.storeErr != nil {
		cause = fmt.Errorf("%w while close was waiting: %w", cause, f.storeErr)
	}
	c.cfg.Backend.Stats().Discarded.Add(1)
	c.cfg.Logger.Warn("discarded the changes to a file", "key", s.key, "cause", cause)
	isLockFile := s.Size == 0 && f.storeErr == nil
	if s.isUnlinked() || (wasKilled && (isLockFile || s.isPart())) { // a temporary file or a lock file
		return
	}
	if errors.Is(cause, errNoCopy) { // the origin is likely to refuse the rescue too
		f.acknowledge()
	}
	lost := &loss{path: c.pathOf(s.key), at: time.Now().UTC(), cause: cause}
	switch {
	case errors.Is(cause, objstore.ErrChanged):
		f.rescue(lost, "conflict")
	case wasKilled:
		f.rescue(lost, "killed")
	case s.Deferred:
		f.rescue(lost, "failed")
	}
	c.losses.add(lost)
	c.nodes.update(c.root(), func(s *state) { s.Losses++ })
}
