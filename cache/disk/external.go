package disk

// WithTimeout runs call, a file system operation, under [Config.CallTimeout]. It returns [ErrHung] if the disk is
// unresponsive. After a timeout, call keeps running, and the function late is called when it finally returns. Neither
// function may therefore touch memory that the caller reuses.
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
