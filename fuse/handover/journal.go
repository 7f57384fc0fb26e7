package handover

// LastBacking returns the most recently registered passthrough backing ID.
func (a *Area) LastBacking() int32 { return int32(a.load32(offLastBacking)) }

// BackingOpened records a newly registered backing ID.
func (a *Area) BackingOpened(id int32) { a.store32(offLastBacking, uint32(id)) }

// ClosingBacking records the backing ID that is about to be closed, or 0.
func (a *Area) ClosingBacking(id int32) { a.store32(offClosing, uint32(id)) }

// BackingClosing returns the value last passed to ClosingBacking.
func (a *Area) BackingClosing() int32 { return int32(a.load32(offClosing)) }

// RecordAttempt records the receipt of a resent request and returns its attempt count and crash score. If
// the table is full, it returns 1 and 0.
func (a *Area) RecordAttempt(unique uint64) (times, score int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	i, known := a.resent[unique]
	if !known {
		if len(a.freeResent) == 0 {
			a.dropUnseen()
		}
		n := len(a.freeResent)
		if n == 0 {
			return 1, 0
		}
		i = a.freeResent[n-1]
		a.freeResent = a.freeResent[:n-1]
		a.resent[unique] = i
		a.store32(resentAt(i)+8, 0)
		a.store32(resentAt(i)+12, 0)
		a.store64(resentAt(i), unique)
	}
	a.seen[unique] = true
	at := resentAt(i)
	a.store32(at+8, a.load32(at+8)+1)
	return int(a.load32(at + 8)), int(a.load32(at + 12))
}

// Complete removes a resent request after its reply.
func (a *Area) Complete(unique uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if i, known := a.resent[unique]; known {
		a.release(unique, i)
	}
}

// release frees a resent request slot. The caller holds mu.
func (a *Area) release(unique uint64, i uint32) {
	a.store64(resentAt(i), 0)
	delete(a.resent, unique)
	delete(a.seen, unique)
	a.freeResent = append(a.freeResent, i)
}

// dropUnseen frees the slots of requests that the kernel did not resend to this process because
// their callers exited. The caller holds mu.
func (a *Area) dropUnseen() {
	for unique, i := range a.resent {
		if !a.seen[unique] {
			a.release(unique, i)
		}
	}
}

// SetIsolated records the request that is being retried in isolation, or 0.
func (a *Area) SetIsolated(unique uint64) { a.store64(offIsolated, unique) }

// Penalize adds to the crash score of the isolated request, if any.
func (a *Area) Penalize(by int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if i, known := a.resent[a.load64(offIsolated)]; known {
		at := resentAt(i) + 12
		a.store32(at, a.load32(at)+uint32(by))
	}
}

// Pending returns the IDs of resent requests that have no reply.
func (a *Area) Pending() []uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := make([]uint64, 0, len(a.resent))
	for unique := range a.resent {
		all = append(all, unique)
	}
	return all
}
