package replicated

import (
	"errors"
	"io/fs"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/peer/replicated/replicatedpb"
)

const (
	maxStateBytes = 64 << 20 // several times the largest map
	// resaveInterval is how often an unchanged map is saved, so that the file shows which leases have expired.
	resaveInterval = time.Minute
)

// A StateStore keeps small files across restarts.
type StateStore interface {
	// ReadState returns an error that matches [fs.ErrNotExist] if the file was never written.
	ReadState(name string, maxBytes int64) ([]byte, error)
	WriteState(name string, data []byte) error
}

// Save writes any changes to Config.State immediately. Without it, [Map.Run] writes them within a second. A failure is
// only logged, because other members have copies.
func (m *Map[K, V]) Save() {
	m.saveMu.Lock()
	defer m.saveMu.Unlock()
	if !m.unsaved.Swap(false) && time.Since(m.savedAt) < resaveInterval {
		return
	}
	m.savedAt = time.Now()
	saved := m.encoded()
	m.mu.Lock()
	saved.Solitary = new(m.solitary)
	m.mu.Unlock()
	data, err := proto.Marshal(saved)
	if err == nil {
		err = m.cfg.State.WriteState(m.cfg.Name, data)
	}
	if err != nil {
		m.cfg.Logger.Warn("cannot save replicated state", "file", m.cfg.Name, "error", err)
	}
}

// load stores the entries that an earlier process saved, or none if one is malformed.
func (m *Map[K, V]) load() error {
	data, err := m.cfg.State.ReadState(m.cfg.Name, maxStateBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var saved replicatedpb.Entries
	if err := proto.Unmarshal(data, &saved); err != nil {
		return err
	}
	entries, err := m.decodeEntries(&saved)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if m.cfg.IsLease != nil && m.cfg.IsLease(e) && e.Live(saved.GetTime().AsTime()) {
			e.Expires = time.Now().Add(e.TTL / 2)
		}
		if m.fits(e) {
			m.store(e)
		}
	}
	m.solitary = saved.GetSolitary()
	m.unsaved.Store(false)
	return nil
}
