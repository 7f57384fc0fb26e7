package handover

// LastBacking returns the most recently registered passthrough backing ID.
func (a *Area) LastBacking() int32 { return int32(a.load32(offLastBacking)) }

// BackingOpened records a newly registered backing ID.
func (a *Area) BackingOpened(id int32) { a.store32(offLastBacking, uint32(id)) }

// ClosingBacking records the backing ID that is about to be closed, so that the next server can close it after a crash.
// An id of 0 clears the record.
func (a *Area) ClosingBacking(id int32) { a.store32(offClosing, uint32(id)) }

// BackingClosing returns the value last passed to ClosingBacking.
func (a *Area) BackingClosing() int32 { return int32(a.load32(offClosing)) }

// SetIsolated records the ID of the request that is being retried in isolation because it may have crashed earlier
// servers. An ID of 0 clears the record.
func (a *Area) SetIsolated(unique uint64) { a.store64(offIsolated, unique) }

// Isolated returns the value last passed to SetIsolated.
func (a *Area) Isolated() uint64 { return a.load64(offIsolated) }
