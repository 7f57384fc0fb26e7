package notice

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/internal/write/notice/noticepb"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/replicated/replicatedpb"
)

const (
	stateFile = "failed-stores"
	// tableBytes bounds the outstanding failures of the cluster. Half of it holds a failure for each
	// of 10,000 ranks.
	tableBytes = 16 << 20
	// entryBytes approximates the memory of a failure without its key.
	entryBytes = 512
	// failureTTL frees the failures of abandoned prefixes. It is far longer than the time between a
	// save and the deletion that follows it.
	failureTTL = 7 * 24 * time.Hour
	// maxListed bounds the size of a response.
	maxListed = 256
)

type entry = replicated.Entry[string, *noticepb.Failure]

// A table is this member's replica of the failures. Its records are immutable.
type table struct {
	cfg     Config
	entries *replicated.Map[string, *noticepb.Failure] // by ID
	wake    chan struct{}                              // signals saveChanges
	dirty   atomic.Bool
	saveMu  sync.Mutex

	mu      sync.Mutex
	byID    map[string]*noticepb.Failure            // outstanding failures
	byScope map[string]map[string]*noticepb.Failure // so that a tenant's failures do not slow others
	charged map[uint64]int64                        // bytes by tenant
	used    int64
}

func newTable(cfg Config) *table {
	t := &table{
		cfg:     cfg,
		wake:    make(chan struct{}, 1),
		byID:    make(map[string]*noticepb.Failure),
		byScope: make(map[string]map[string]*noticepb.Failure),
		charged: make(map[uint64]int64),
	}
	t.entries = replicated.NewMap(cfg.Overlay, replicated.Config[string, *noticepb.Failure]{
		Name: stateFile,
		Codec: replicated.NewCodec(
			func(_ string, f *noticepb.Failure) *noticepb.Failure { return f },
			func(f *noticepb.Failure) (string, *noticepb.Failure) { return string(f.Id), f },
		),
		MaxEntries: tableBytes / entryBytes,
		OnChange:   t.changed,
	})
	if err := t.load(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		cfg.Logger.Warn("ignoring an unreadable list of failed stores", "file", stateFile, "error", err)
	}
	return t
}

func (t *table) load() error {
	data, err := t.cfg.State.ReadState(stateFile, 4*tableBytes) // leaves room for expired entries
	if err != nil {
		return err
	}
	var saved replicatedpb.Entries
	if err := proto.Unmarshal(data, &saved); err != nil {
		return err
	}
	if err := t.entries.Restore(&saved); err != nil {
		return err
	}
	t.index(t.entries.Entries())
	return nil
}

// apply stores the records that are newer than those in the table.
func (t *table) apply(records []*noticepb.Failure) error {
	var newer []entry
	for _, f := range records {
		e := entry{Key: string(f.Id), Value: f, Version: f.Version}
		if len(f.Scope) > 0 {
			e.TTL = failureTTL
		}
		if e.Version > t.version(f.Id) {
			newer = append(newer, e)
		}
	}
	if len(newer) == 0 {
		return nil
	}
	err := t.entries.Set(newer...)
	t.changed(newer)
	return err
}

// version returns the version of the latest record with an ID, or 0.
func (t *table) version(id []byte) int64 { return t.entries.Get(string(id)).Value.GetVersion() }

func (t *table) changed(entries []entry) {
	t.index(entries)
	t.dirty.Store(true)
	select {
	case t.wake <- struct{}{}:
	default:
	}
}

// index updates the indexes with the current values of the given entries.
func (t *table) index(entries []entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range entries {
		t.unindex(e.Key)
		current := t.entries.Get(e.Key)
		if !current.Live(time.Now()) {
			continue
		}
		f := current.Value
		if t.byScope[string(f.Scope)] == nil {
			t.byScope[string(f.Scope)] = make(map[string]*noticepb.Failure)
		}
		t.byScope[string(f.Scope)][e.Key] = f
		t.byID[e.Key] = f
		t.charged[f.Tenant] += cost(f)
		t.used += cost(f)
	}
}

// unindex requires t.mu.
func (t *table) unindex(id string) {
	f := t.byID[id]
	if f == nil {
		return
	}
	delete(t.byID, id)
	delete(t.byScope[string(f.Scope)], id)
	if len(t.byScope[string(f.Scope)]) == 0 {
		delete(t.byScope, string(f.Scope))
	}
	t.used -= cost(f)
	t.charged[f.Tenant] -= cost(f)
	if t.charged[f.Tenant] == 0 {
		delete(t.charged, f.Tenant)
	}
}

// cost counts the key twice, because the map also keeps the encoded record.
func cost(f *noticepb.Failure) int64 { return entryBytes + 2*int64(len(f.Key)) }

// admits reports whether f is in the table, or its tenant uses less than share times the free space.
func (t *table) admits(f *noticepb.Failure, share int64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byID[string(f.Id)] != nil || t.charged[f.Tenant] < share*(tableBytes-t.used)
}

// list returns the matching failures of one member, or of all if member is empty. If there are too
// many, it returns a random selection, so that nodes that clear them share the work.
func (t *table) list(req *noticepb.ListFailuresRequest, member string) *noticepb.ListFailuresResponse {
	t.mu.Lock()
	defer t.mu.Unlock()
	resp := new(noticepb.ListFailuresResponse)
	for _, f := range t.byScope[string(req.Scope)] {
		if !matches(f, req) || member != "" && f.Member != member {
			continue
		}
		resp.Total++
		if len(resp.Failures) < maxListed || bytes.Equal(f.Key, req.Path) {
			resp.Failures = append(resp.Failures, f)
		}
	}
	return resp
}

func matches(f *noticepb.Failure, req *noticepb.ListFailuresRequest) bool {
	prefix := f.Key[:min(int(f.PrefixBytes), len(f.Key))]
	isSummary := len(prefix) == len(f.Key) // it may stand for any key below the prefix
	if req.Under {
		return bytes.HasPrefix(f.Key, req.Path) || isSummary && bytes.HasPrefix(req.Path, prefix)
	}
	return bytes.HasPrefix(req.Path, prefix)
}

// save writes the table to disk if it has changed. Concurrent calls share a write.
func (t *table) save() {
	t.saveMu.Lock()
	defer t.saveMu.Unlock()
	if !t.dirty.Swap(false) {
		return
	}
	data, err := proto.Marshal(t.entries.Save())
	if err == nil {
		err = t.cfg.State.WriteState(stateFile, data)
	}
	if err != nil { // other members have replicas
		t.cfg.Logger.Warn("cannot save the list of failed stores", "error", err)
	}
}

// saveChanges saves the changes of other members and drops expired failures until ctx is done.
func (t *table) saveChanges(ctx context.Context) {
	defer t.save()
	expiry := time.NewTicker(time.Hour)
	defer expiry.Stop()
	for {
		select {
		case <-t.wake:
			t.save()
		case <-expiry.C:
			t.dropExpired()
		case <-ctx.Done():
			return
		}
	}
}

func (t *table) dropExpired() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id := range t.byID {
		if !t.entries.Get(id).Live(time.Now()) {
			t.unindex(id)
		}
	}
}
