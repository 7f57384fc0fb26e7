package mount

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/config"
)

const (
	// declaredInterval is how often the node compares its mounts with the declared ones.
	declaredInterval = 2 * time.Second
	// maxDeclaredDelay bounds the time for which a mount stays missing after its bucket has returned.
	maxDeclaredDelay = 30 * time.Second
)

// CoverDeclared checks the mounts that node declares, and puts placeholders on their directories; see [fuse.Cover].
// Call it before the slow parts of a start. It fails only for a mount that can never be made.
func CoverDeclared(node config.Config, log *slog.Logger) error {
	if len(node.Mounts) > 0 && os.Geteuid() != 0 {
		return &config.Error{What: "declared mounts need a node that runs as root", Do: "use `shardwell mount` instead"}
	}
	for _, d := range node.Mounts {
		if _, err := newMount(node, declaredRequest(d)); err != nil {
			return &config.Error{What: fmt.Sprintf("the mount on %s: %v", d.Dir, err)}
		}
	}
	for _, d := range node.Mounts {
		if err := fuse.Cover(d.Dir, node.ControlSocket); err != nil {
			log.Warn("cannot protect the directory of a declared mount", "dir", d.Dir, "error", err)
		}
	}
	return nil
}

func declaredRequest(d config.DeclaredMount) Request {
	return Request{URI: d.URI, Dir: d.Dir, Options: d.Attributes()}
}

// KeepDeclared makes each declared mount with mount, and again whenever it is missing, until ctx is done. It ends the
// mounts of removed entries once they are idle.
func (mgr *Manager) KeepDeclared(ctx context.Context, mount func(context.Context, Request) (Reply, error)) {
	if await(ctx, mgr.ready) != nil {
		return
	}
	var group sync.WaitGroup
	defer group.Wait()
	for _, d := range mgr.cfg.Node.Mounts {
		group.Go(func() { mgr.keep(ctx, d, mount) })
	}
	mgr.retireUndeclared(ctx, group.Go)
	for mgr.removePlaceholders() && backoff.Sleep(ctx, declaredInterval) == nil {
	}
}

func (mgr *Manager) keep(
	ctx context.Context, d config.DeclaredMount, mount func(context.Context, Request) (Reply, error),
) {
	var made *Mount
	failures := 0
	for ctx.Err() == nil {
		if current, _ := mgr.Lookup(d.Dir); current == nil || current != made {
			err := mgr.cover(d.Dir)
			if err == nil {
				_, err = mount(ctx, declaredRequest(d))
			}
			if err != nil && ctx.Err() == nil {
				mgr.noteDeclaredFailure(d, err)
				_ = backoff.Sleep(ctx, backoff.Exponential(declaredInterval, maxDeclaredDelay, failures))
				failures++
				continue
			}
			mgr.declaredErrors.Delete(d.Dir)
			made, _ = mgr.Lookup(d.Dir)
			failures = 0
		}
		_ = backoff.Sleep(ctx, declaredInterval)
	}
}

// cover replaces the mount of a dead process with a placeholder.
func (mgr *Manager) cover(dir string) error {
	dir = fuse.Canonical(dir)
	if mgr.isRetrying(dir) {
		return errors.New("the mount of the previous process is still being resumed")
	}
	if _, isKnown := mgr.table.lookup(dir); !isKnown {
		removeStale(dir)
	}
	return fuse.Cover(dir, mgr.cfg.Node.ControlSocket)
}

func (mgr *Manager) noteDeclaredFailure(d config.DeclaredMount, err error) {
	if _, hasFailed := mgr.declaredErrors.Swap(d.Dir, err); !hasFailed {
		mgr.log.Warn("cannot make a declared mount; trying again", "dir", d.Dir, "uri", d.URI, "error", err)
	}
}

// undeclared returns the placeholders of this node on directories that are no longer declared.
func (mgr *Manager) undeclared() []fuse.MountEntry {
	table, _ := fuse.Mounts() // after an error, the placeholders stay until the next start
	return slices.DeleteFunc(table, func(e fuse.MountEntry) bool {
		isDeclared := func(d config.DeclaredMount) bool { return fuse.Canonical(d.Dir) == e.Dir }
		return !e.IsPlaceholderOf(mgr.cfg.Node.ControlSocket) || slices.ContainsFunc(mgr.cfg.Node.Mounts, isDeclared)
	})
}

// removePlaceholders removes the undeclared placeholders that no mount covers, and reports whether any remain.
func (mgr *Manager) removePlaceholders() (remain bool) {
	for _, e := range mgr.undeclared() {
		if _, isKnown := mgr.table.lookup(e.Dir); isKnown || mgr.isRetrying(e.Dir) {
			remain = true
			continue
		}
		removeStale(e.Dir)
		if top, _, _ := fuse.MountOn(e.Dir); top.Device != e.Device || e.Unmount(true) != nil {
			remain = true
		}
	}
	return remain
}

// A DeclaredState compares one directory with the node's list of mounts.
type DeclaredState struct {
	Dir      string
	Declared bool
	Mounted  bool
	Err      error // of the latest attempt to make the declared mount, if that has failed
}

// DeclaredStates describes the declared mounts, and those that have outlasted their entries.
func (mgr *Manager) DeclaredStates() (states []DeclaredState) {
	for _, d := range mgr.cfg.Node.Mounts {
		m, _ := mgr.Lookup(d.Dir)
		failure, _ := mgr.declaredErrors.Load(d.Dir)
		err, _ := failure.(error)
		states = append(states, DeclaredState{Dir: d.Dir, Declared: true, Mounted: m != nil, Err: err})
	}
	for _, e := range mgr.undeclared() {
		if m, _ := mgr.Lookup(e.Dir); m != nil {
			states = append(states, DeclaredState{Dir: e.Dir, Mounted: true})
		}
	}
	return states
}
