package disk

// WithTimeout runs the file system operation call, and returns its error. It returns [ErrHung] if the disk does not
// respond within [Config.CallTimeout]. A call that has timed out keeps running in the background. When it ends, late is
// run to clean up. Because call and late can outlive WithTimeout, they must not use memory that the caller reuses.
func (d *Dir) WithTimeout(op string, call func() error, late func()) error {
	if d.timeouts == nil {
		return call()
	}
	return d.timeouts.do(op, call, late)
}

// Calls returns the number of file system calls in progress, or 0 without a [Config.CallTimeout].
func (d *Dir) Calls() int {
	if d.timeouts == nil {
		return 0
	}
	return len(d.timeouts.slots)
}

// ReadState returns the contents of a state file. It fails if the file exceeds maxBytes.
func (d *Dir) ReadState(name string, maxBytes int64) ([]byte, error) {
	return d.store.readFile(name, maxBytes)
}

// WriteState atomically replaces a small state file. It does not sync, so readers must be able to
// detect a file damaged by power loss.
func (d *Dir) WriteState(name string, data []byte) error {
	return d.store.writeFile(name, data)
}
