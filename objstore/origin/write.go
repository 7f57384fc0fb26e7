package origin

import (
	"fmt"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/dir"
	"github.com/shardwell/shardwell/objstore/s3"
)

// Writer returns a writer that modifies b with the credentials of id, which this node must hold.
func (p *Pool) Writer(b objstore.Bucket, id chunk.Identity) (objstore.Publisher, error) {
	store, err := p.newStore(b, chunk.Access{Identity: id})
	if err != nil {
		return nil, err
	}
	switch store := store.(type) {
	case *s3.Store:
		w := store.Writer(p.cfg.Timeout, &p.writes)
		w.Loads = p.loads
		return w, nil
	case *dir.Store:
		w := store.Writer(&p.writes)
		w.Loads = p.loads
		return w, nil
	}
	return nil, fmt.Errorf("origin %s is read-only: %w", b.Origin, objstore.ErrInvalid)
}

// WriteStats returns the counters of all writers.
func (p *Pool) WriteStats() *objstore.WriteStats { return &p.writes }
