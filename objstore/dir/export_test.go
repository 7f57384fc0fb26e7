package dir

// SetWindow limits scans to n names.
func (s *Store) SetWindow(n int) { s.scan.maxNames = n }
