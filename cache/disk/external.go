package disk

import "context"

// WithTimeout runs a file system call under [Config.CallTimeout] and returns [ErrHung] if the disk
// is unresponsive. A call that times out keeps running, and late runs when it returns, so neither
// may touch memory that the caller reuses.
func (d *Dir) WithTimeout(op string, call func() error, late func()) error {
	if d.timeouts == nil {
		return call()
	}
	return d.timeouts.do(op, call, late)
}

// ReadState returns the contents of a state file. It fails if the file exceeds maxBytes.
func (d *Dir) ReadState(name string, maxBytes int64) ([]byte, error) {
	d.measureOwnFile(d.store.path(name))
	return d.store.readFile(name, maxBytes)
}

// WriteState atomically replaces a small state file. It does not sync, so readers must be able to
// detect a file damaged by power loss. A file of more than 32 KiB may evict cached data. The error
// matches ENOSPC if eviction cannot make room.
func (d *Dir) WriteState(name string, data []byte) error {
	if len(data) > maxSmallFileBytes {
		need := Amount{Bytes: d.space.allocation().Round(int64(len(data))), Inodes: 1}
		if err := d.reserveForFile(context.Background(), need); err != nil {
			return err
		}
		defer d.space.unreserve(need, true)
	}
	defer d.measureOwnFile(d.store.path(name))
	return d.store.writeFile(name, data)
}
