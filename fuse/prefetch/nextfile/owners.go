package nextfile

import (
	"context"
	"path"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxHints bounds the files that wait for their owners. Further hints are dropped.
const maxHints = 64

// A model tracks the sharded model that was loaded last. Ranks divide its shards in unknown ways, so the
// following shards are brought only as far as their owners.
type model struct {
	depth
	pattern string
	current string          // shard of the latest wait or open; empty once it has been handled
	hinted  map[string]bool // by path
}

// modelOf returns a name that all shards of a model share.
func modelOf(shard string) string { return path.Dir(shard) + prefetch.Pattern(shard) }

// recordOpen keeps the owners ahead of a reader that, thanks to them, no longer waits.
func (m *model) recordOpen(name string) {
	if m.pattern != "" && modelOf(name) == m.pattern {
		m.current = name
	}
}

func (m *model) recordWait(wait event, limit int64) {
	pattern := modelOf(wait.path)
	if pattern != m.pattern || len(m.hinted) > maxNextFiles {
		*m = model{pattern: pattern, hinted: make(map[string]bool)}
	}
	m.add(wait, limit)
	m.current = wait.path
}

// hintShards has the owners fetch as many of the model's following shards as the waits have paid for.
func (x *Prefetcher) hintShards(ctx context.Context) {
	m := &x.model
	for _, name := range prefetch.FollowingShards(m.current, min(x.cfg.Files, m.files())) {
		if m.hinted[name] {
			continue
		}
		m.hinted[name] = x.hints.TryGo(func() error {
			obj, err := x.cfg.Resolve(ctx, name, namespace.QueryIfUnlisted)
			if err != nil {
				return nil // the reader reports a missing shard
			}
			file, err := x.cfg.Open(obj)
			if err != nil {
				return nil
			}
			file.Close()
			if owners, ok := file.(prefetch.Speculator); ok {
				_ = owners.FetchAhead(ctx, 0, obj.Size, chunk.Prefetch) // the reader fetches what is missing
			}
			return nil
		})
	}
	m.current = ""
}
