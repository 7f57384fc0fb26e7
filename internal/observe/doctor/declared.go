package doctor

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/internal/config"
)

// checkDeclared compares the node's mounts with the list in its configuration.
func (n Node) checkDeclared(_ context.Context, r *checklist) {
	const name = "declared-mounts"
	for _, s := range n.Declared {
		switch {
		case !s.Declared:
			r.warn(name, "%s is no longer in the list of mounts", s.Dir).
				fix("the node unmounts it once it is idle; to end it sooner, run `shardwell umount " + s.Dir + "`")
		case !s.Mounted && s.Err == nil:
			r.fail(name, "%s is not mounted yet", s.Dir).fix("the node is mounting it; run doctor again")
		case !s.Mounted:
			r.fail(name, "%s is not mounted: %v", s.Dir, s.Err).
				fix("the node keeps trying; correct the cause, or correct the entry and restart the node")
		case s.Err != nil:
			r.warn(name, "the mount on %s may differ from its entry: %v", s.Dir, s.Err).
				fix("run `shardwell umount " + s.Dir + "` once no job needs it; the node then mounts it again")
		}
	}
}

// describeDeclared returns the sorted directories of some mounts, each with a fingerprint of its entry.
func describeDeclared(mounts []config.DeclaredMount) string {
	var all []string
	for _, m := range mounts {
		sum := sha256.Sum256([]byte(m.String()))
		all = append(all, fmt.Sprintf("%s (%x)", m.Dir, sum[:2]))
	}
	slices.Sort(all)
	return strings.Join(all, ", ")
}
