package cache

import (
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Open opens obj with the node's identity. Product code must always name an identity.
func (c *Cache) Open(obj chunk.Object) (*File, error) {
	return c.OpenAs(obj, func() chunk.Identity { return chunk.NodeIdentity })
}
