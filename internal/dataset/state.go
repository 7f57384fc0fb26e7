package dataset

import (
	"errors"
	"io/fs"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/internal/dataset/datasetpb"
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

// save writes the registry if it has changed. A failure is not fatal: other members have replicas.
func (r *Registry) save() {
	r.saveMu.Lock()
	defer r.saveMu.Unlock()
	if !r.unsaved.Swap(false) {
		return
	}
	data, err := proto.Marshal(&datasetpb.State{
		NodeClaims:   r.nodeClaims.Save(),
		TenantClaims: r.tenantClaims.Save(),
		Pins:         r.pins.Save(),
		Replications: r.replications.Save(),
		Reservations: r.reservations.Save(),
	})
	if err == nil {
		err = r.cfg.State.WriteState(stateFile, data)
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
	if err == nil {
		err = r.restore(data)
	}
	if err != nil {
		r.cfg.Logger.Warn("ignoring unreadable dataset state", "file", stateFile, "error", err)
	}
}

func (r *Registry) restore(data []byte) error {
	var state datasetpb.State
	if err := proto.Unmarshal(data, &state); err != nil {
		return err
	}
	return errors.Join(
		r.nodeClaims.Restore(state.NodeClaims),
		r.tenantClaims.Restore(state.TenantClaims),
		r.pins.Restore(state.Pins),
		r.replications.Restore(state.Replications),
		r.reservations.Restore(state.Reservations),
	)
}
