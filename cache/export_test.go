package cache

import "github.com/shardwell/shardwell/objstore/chunk"

// WholeReaders returns the number of readers that wait for the whole fetch of an object.
func (c *Cache) WholeReaders(id chunk.ObjectID) int {
	c.wholes.mu.Lock()
	defer c.wholes.mu.Unlock()
	if running := c.wholes.fetches[id]; running != nil {
		return 1 + running.joined
	}
	return 0
}
