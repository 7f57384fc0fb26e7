package dataset

import (
	"bytes"
	"encoding/gob"
	"errors"
	"io/fs"
	"time"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/peer/replicated"
)

const (
	stateFile     = "datasets"
	maxStateBytes = 64 << 20 // full tables with the longest prefixes
)

// A StateStore keeps small files across restarts. [disk.Set] implements it.
type StateStore interface {
	ReadState(name string, maxBytes int64) ([]byte, error)
	WriteState(name string, data []byte) error
}

// savedState is gob-encoded because prefixes need not be UTF-8.
type savedState struct {
	Saved        time.Time
	NodeClaims   []replicated.Lease[Claim]
	TenantClaims []replicated.Lease[Claim]
	Pins         []pinEntry
	Replications []replicationEntry
	Reservations []reservationEntry
}

// save writes the registry if it has changed. A failure is not fatal: other members have replicas.
func (r *Registry) save() {
	r.saveMu.Lock()
	defer r.saveMu.Unlock()
	if !r.unsaved.Swap(false) {
		return
	}
	var buf bytes.Buffer
	err := gob.NewEncoder(&buf).Encode(savedState{
		time.Now(), r.nodeClaims.Leases(), r.tenantClaims.Leases(), r.pins.Entries(), r.replications.Entries(), r.reservations.Entries()})
	if err == nil {
		err = r.cfg.State.WriteState(stateFile, buf.Bytes())
	}
	if err != nil {
		r.cfg.Logger.Warn("cannot save dataset state", "error", err)
	}
}

func (r *Registry) load() {
	data, err := r.cfg.State.ReadState(stateFile, maxStateBytes)
	if errors.Is(err, disk.ErrNoDisk) || errors.Is(err, fs.ErrNotExist) {
		return
	}
	var state savedState
	if err == nil {
		err = gob.NewDecoder(bytes.NewReader(data)).Decode(&state)
	}
	if err != nil {
		r.cfg.Logger.Warn("ignoring unreadable dataset state", "file", stateFile, "error", err)
		return
	}
	r.nodeClaims.Restore(state.NodeClaims, state.Saved)
	r.tenantClaims.Restore(state.TenantClaims, state.Saved)
	r.pins.Restore(state.Pins)
	r.replications.Restore(state.Replications)
	r.reservations.Restore(state.Reservations)
}
