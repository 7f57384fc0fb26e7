package writable

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// slotBytes is the space for one saved node. It divides the page size, so a kill cannot interrupt
// the write of a slot.
const slotBytes = 2048

// A record is the saved form of a state. The key follows it, and then the version or state.renameTo.
type record struct {
	Attrs                  attrs
	KeyBytes, VersionBytes uint16
}

// The named states are saved as flags of one byte, at these offsets in a slot.
const (
	attachedFlag, unlinkedFlag, keptFlag        = 48, 49, slotBytes - 127
	dirtyFlag, tornFlag, killedFlag, failedFlag = 52, slotBytes - 126, slotBytes - 125, 53
	appendedFlag, joinableFlag                  = slotBytes - 97, slotBytes - 132
	exclusiveFlag, claimedFlag                  = slotBytes - 130, slotBytes - 129
)

// These tables list the flags that each state sets.
var (
	nameFlags = [][]int{
		nameAttached: {attachedFlag}, nameUnlinked: {unlinkedFlag}, nameKept: {unlinkedFlag, keptFlag},
	}
	contentFlags = [][]int{
		contentNew: {dirtyFlag}, contentChanged: {dirtyFlag}, contentTorn: {dirtyFlag, tornFlag},
		contentKilled: {dirtyFlag, tornFlag, killedFlag}, contentLost: {failedFlag},
	}
	editFlags     = [][]int{editExtended: {appendedFlag}, editJoinable: {appendedFlag, joinableFlag}}
	creationFlags = [][]int{creationExclusive: {exclusiveFlag}, creationClaimed: {exclusiveFlag, claimedFlag}}
)

// decodeFlags returns the last state in a table all of whose flags are set in a slot.
func decodeFlags(buf []byte, table [][]int) (last int) {
	for i, flags := range table {
		if !slices.ContainsFunc(flags, func(offset int) bool { return buf[offset] == 0 }) {
			last = i
		}
	}
	return last
}

func loadTable(cfg *Config) (*table, error) {
	file, start := cfg.State.Spill()
	t := &table{
		cfg:     cfg,
		byID:    make(map[uint64]*node),
		byKey:   make(map[string]*node),
		end:     start,
		crowded: make(chan struct{}, 1),
	}
	t.lost, _ = lru.New[string, uint32](maxLost) // the size is positive
	t.replaced, _ = lru.New[string, state](maxReplaced)
	t.writing = make(map[*node]bool)
	t.kept = make(map[*node]bool)
	t.savedLocks = make(map[int64]lock)
	t.savedLeases = make(map[string]int64)
	var writers []*writer
	for buf := make([]byte, slotBytes); ; t.end += slotBytes {
		if _, err := file.ReadAt(buf, t.end); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, fmt.Errorf("read node table: %w", err)
		}
		s, err := decodeSlot(buf)
		switch {
		case err != nil:
			return nil, err
		case s.ID != 0:
			t.index(&node{state: s, slot: t.end, inherited: true})
		case s.key == "" && decodeWriter(buf, t.end) != nil:
			writers = append(writers, decodeWriter(buf, t.end))
		case s.key == "" && t.loadExtra(buf, t.end):
		default:
			t.free = append(t.free, t.end)
		}
	}
	t.attachWriters(writers)
	cfg.Inodes.Force(int64(len(t.byID)) * nodeBytes)
	if t.byID[gofuse.FUSE_ROOT_ID] != nil {
		return t, nil
	}
	_, err := t.insert(state{
		key:     strings.TrimSuffix(cfg.Prefix, "/"),
		ID:      gofuse.FUSE_ROOT_ID,
		Mode:    syscall.S_IFDIR | uint32(cfg.DirMode),
		ModTime: time.Now().UnixNano(),
		Marked:  true,
	})
	return t, err
}

func decodeSlot(buf []byte) (state, error) {
	var r record
	size, err := binary.Decode(buf, binary.NativeEndian, &r)
	if err != nil || r.KeyBytes > maxKeyBytes || r.VersionBytes > chunk.MaxETagBytes {
		return state{}, errors.New("node table is corrupt")
	}
	text := buf[size:]
	s := state{attrs: r.Attrs, key: string(text[:r.KeyBytes])}
	rest := string(text[r.KeyBytes:][:r.VersionBytes])
	if s.isDir() {
		s.renameTo = rest
	} else {
		s.version = versionOf(rest)
	}
	s.name = nameState(decodeFlags(buf, nameFlags))
	s.content = contentState(decodeFlags(buf, contentFlags))
	s.edit = editState(decodeFlags(buf, editFlags))
	s.creation = creationState(decodeFlags(buf, creationFlags))
	if s.content == contentChanged && !s.Written {
		s.content = contentNew
	}
	_, err = binary.Decode(buf[extensionOffset:], binary.NativeEndian, &s.extension)
	return s, err
}

func (t *table) save(slot int64, s state) error {
	rest := cmp.Or(s.renameTo, s.version.tag())
	if len(s.key) > maxKeyBytes || len(rest) > chunk.MaxETagBytes {
		return syscall.ENAMETOOLONG
	}
	buf := make([]byte, slotBytes)
	header := record{s.attrs, uint16(len(s.key)), uint16(len(rest))}
	size, _ := binary.Encode(buf, binary.NativeEndian, header) // it fits
	copy(buf[size:], s.key+rest)
	_, _ = binary.Encode(buf[extensionOffset:], binary.NativeEndian, s.extension) // likewise
	flags := slices.Concat(nameFlags[s.name], contentFlags[s.content], editFlags[s.edit], creationFlags[s.creation])
	for _, offset := range flags {
		buf[offset] = 1
	}
	return t.writeSlot(slot, buf)
}

func (t *table) writeSlot(slot int64, buf []byte) error {
	file, _ := t.cfg.State.Spill()
	_, err := file.WriteAt(buf, slot)
	return err
}

// allocate returns the offset of an unused slot.
func (t *table) allocate() int64 {
	if len(t.free) == 0 {
		t.end += slotBytes
		return t.end - slotBytes
	}
	last := len(t.free) - 1
	slot := t.free[last]
	t.free = t.free[:last]
	return slot
}

var extensionOffset = slotBytes - binary.Size(extension{})

// writerOffset is the position of a writerState in its slot. It follows an empty record, so daemons
// that do not know writers see a free slot.
var writerOffset = binary.Size(record{})

// decodeWriter returns the writer in a slot without a node, or nil if the slot is free.
func decodeWriter(buf []byte, slot int64) *writer {
	w := &writer{slot: slot}
	_, _ = binary.Decode(buf[writerOffset:], binary.NativeEndian, &w.writerState) // a slot is large enough
	if w.Node == 0 {
		return nil
	}
	return w
}

func (t *table) saveWriter(w *writer) error {
	buf := make([]byte, slotBytes)
	_, _ = binary.Encode(buf[writerOffset:], binary.NativeEndian, w.writerState) // a slot is large enough
	return t.writeSlot(w.slot, buf)
}

// insertWriter adds w to n and saves it in a new slot.
func (t *table) insertWriter(n *node, w *writer) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	w.slot = t.allocate()
	if err := t.saveWriter(w); err != nil {
		t.free = append(t.free, w.slot)
		return err
	}
	n.writers = append(n.writers, w)
	t.cfg.Memory.Force(slotBytes) // counts against later opens, because a write must not fail
	return nil
}

func (t *table) updateWriter(w *writer) {
	_ = t.saveWriter(w) // overwriting shared memory cannot fail
}

func (t *table) deleteWriter(n *node, w *writer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n.writers = slices.DeleteFunc(n.writers, func(other *writer) bool { return other == w })
	_ = t.save(w.slot, state{}) // likewise
	t.free = append(t.free, w.slot)
	t.cfg.Memory.Release(slotBytes)
}

// attachWriters gives loaded writers to their nodes.
func (t *table) attachWriters(writers []*writer) {
	for _, w := range writers {
		t.cfg.Memory.Force(slotBytes)
		n := t.byID[w.Node]
		if n == nil {
			t.deleteWriter(new(node), w)
			continue
		}
		n.writers = append(n.writers, w)
	}
}

// An extraKind says what a slot without a node or a writer holds.
type extraKind uint8

const (
	noExtra extraKind = iota
	lockExtra
	leaseExtra
)

// An extra is the saved form of a lock, or of the key of a lease, which then follows it.
type extra struct {
	Kind     extraKind
	Lock     lock
	KeyBytes uint16
}

// extraOffset is the position of an extra in its slot. Daemons that do not know extras see a free slot.
var extraOffset = writerOffset + binary.Size(writerState{})

// loadExtra adds the extra in a slot to the saved ones, and reports whether there is one.
func (t *table) loadExtra(buf []byte, slot int64) bool {
	var e extra
	size, _ := binary.Decode(buf[extraOffset:], binary.NativeEndian, &e) // a slot is large enough
	key := buf[extraOffset+size:]
	switch {
	case e.Kind == lockExtra:
		t.savedLocks[slot] = e.Lock
	case e.Kind == leaseExtra && int(e.KeyBytes) <= len(key):
		t.savedLeases[string(key[:e.KeyBytes])] = slot
	default:
		return false
	}
	t.cfg.Memory.Force(slotBytes)
	return true
}

// saveExtra saves e in a new slot, which the caller must free even after an error.
func (t *table) saveExtra(e extra, key string) (slot int64, err error) {
	t.mu.Lock()
	slot = t.allocate()
	t.mu.Unlock()
	t.cfg.Memory.Force(slotBytes)
	e.KeyBytes = uint16(len(key))
	buf := make([]byte, slotBytes)
	size, _ := binary.Encode(buf[extraOffset:], binary.NativeEndian, e) // a slot is large enough
	copy(buf[extraOffset+size:], key)
	return slot, t.writeSlot(slot, buf)
}

func (t *table) freeExtra(slot int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	_ = t.save(slot, state{}) // overwriting shared memory cannot fail
	t.free = append(t.free, slot)
	t.cfg.Memory.Release(slotBytes)
}

func (t *table) saveLock(l lock) (slot int64) {
	slot, err := t.saveExtra(extra{Kind: lockExtra, Lock: l}, "")
	if err != nil {
		t.cfg.Logger.Error("a lock will not survive a restart of the daemon", "error", err)
	}
	return slot
}

// rememberLease implements [lease.Config.Remember].
func (t *table) rememberLease(key string) (forget func(), err error) {
	slot, err := t.saveExtra(extra{Kind: leaseExtra}, key)
	if err != nil {
		t.freeExtra(slot)
		return nil, err
	}
	return func() { t.freeExtra(slot) }, nil
}
