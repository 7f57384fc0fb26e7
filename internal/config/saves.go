package config

// checkSaves checks the options that decide when a writable mount stores a file.
func checkSaves(c Config) *problem {
	if c.CloseTimeout < 0 {
		return &problem{[]string{"close-timeout"}, "the timeout is negative", "use a value such as 10m, or 0 to wait"}
	}
	if c.CloseTimeout != 0 && !c.Writable {
		return &problem{[]string{"close-timeout"}, "a read-only mount stores no files", "mount with --writable"}
	}
	if c.Durability == DurabilityPeer && !c.Writable {
		return &problem{[]string{"durability"}, "a read-only mount has no durability mode", "mount with --writable"}
	}
	if c.LazyAppends != Default().LazyAppends && !c.Writable {
		return &problem{[]string{"lazy-appends"}, "a read-only mount stores no files", "mount with --writable"}
	}
	if c.AtomicFiles != Default().AtomicFiles && !c.Writable {
		return &problem{[]string{"atomic-files"}, "a read-only mount stores no files", "mount with --writable"}
	}
	return nil
}
