package handover

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// LayoutVersion is the version of the [Area] format. Other versions are rejected.
const LayoutVersion = 2

// Limits of an Area.
const (
	MaxRecordBytes = 64 << 10
	MaxHandles     = 1 << 20  // open files per mount
	maxInitBytes   = 2 << 10  // size of an INIT request or reply
	maxPageBytes   = 64 << 10 // the alignment of every part that is mapped
)

// The layout of an Area. Integers use native byte order. Each update writes its data first and then
// commits it with one atomic store.
const (
	magic = 0x4c4c455744524853 // ASCII "SHRDWELL"

	offMagic       = 0  // u64; commits the area
	offVersion     = 8  // uint32
	offRecord      = 12 // u32 length; the top bit selects one of two buffers
	offInit        = 16 // u32: request length | reply length << 16; 0 if unset
	offClosing     = 20 // u32 backing ID
	offNextHandle  = 24 // uint64
	offHandles     = 32 // u32 high-water mark of handle slots
	offLastBacking = 36 // uint32
	offIsolated    = 40 // u64 ID of the request being retried in isolation
	offSmallSlots  = 48 // u32 high-water marks of request slots
	offLargeSlots  = 52
	offSpill       = 56 // u64 argument of MoveSpill, or 0

	initOffset    = 4 << 10 // request and reply, maxInitBytes each
	recordOffset  = initOffset + 2*maxInitBytes
	handlesOffset = recordOffset + 2*MaxRecordBytes
	handleBytes   = 32 // fh, node, request ID u64; backing ID, flags u32 (0 if free)
	slotsOffset   = (handlesOffset + MaxHandles*handleBytes + maxPageBytes - 1) &^ (maxPageBytes - 1)
	areaBytes     = slotsOffset + slotsBytes
)

// ErrVersion indicates that an Area has a different LayoutVersion.
var ErrVersion = errors.New("written by another version with an incompatible layout")

// A Handle is the persistent state of an open file.
type Handle struct {
	FH      uint64
	NodeID  uint64
	Unique  uint64 // ID of the OPEN request; detects duplicates
	Backing int32  // passthrough backing ID, or 0
	Direct  bool   // reads go to the server even if Backing is set
}

// Handle slot flags.
const (
	useOpen   = 1
	useDirect = 2
)

// secondRecord selects the second buffer of a double-buffered value.
const secondRecord = 1 << 31

// An Area holds the session state that the next server needs, in a sparse memfd that outlives the
// process. It stays consistent if the process is killed at any instruction. It is safe for
// concurrent use, but only one process may write to it at a time.
type Area struct {
	file *os.File
	mem  []byte

	mu    sync.Mutex
	slots map[uint64]uint32 // handle slots by FH
	free  []uint32          // free handle slots below the high-water mark
}

// NewArea creates an Area. record is an opaque description of the mount, of at most MaxRecordBytes.
// It fails if record is longer, or if the memfd cannot be created or mapped.
func NewArea(record []byte) (*Area, error) {
	if len(record) > MaxRecordBytes {
		return nil, fmt.Errorf("mount state: record has %d bytes, limit is %d", len(record), MaxRecordBytes)
	}
	fd, err := unix.MemfdCreate("shardwell-session", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, fmt.Errorf("mount state: %w", err)
	}
	f := os.NewFile(uintptr(fd), "shardwell-session")
	err = unix.Ftruncate(fd, areaBytes)
	if err == nil { // sealing prevents SIGBUS from truncation
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_SHRINK)
	}
	a := &Area{file: f}
	if err == nil {
		a.mem, err = a.mapRange(0, slotsOffset)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("mount state: %w", err), f.Close())
	}
	_ = a.SetRecord(record) // the size was checked above
	a.store32(offVersion, LayoutVersion)
	a.store64(offMagic, magic)
	a.index()
	return a, nil
}

// OpenArea maps an Area that another process created and takes ownership of f. It returns
// [ErrVersion] if the layout differs.
func OpenArea(f *os.File) (*Area, error) {
	a := &Area{file: f}
	err := a.check()
	if err == nil {
		a.mem, err = a.mapRange(0, slotsOffset)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("mount state: %w", err), f.Close())
	}
	a.index()
	return a, nil
}

// OpenAreaReadOnly maps an Area for reading only, so another server may still be using it. Only Record, Init,
// SpillMoved and Close may be called on the result. It takes ownership of f, and closes it after any error. It returns
// [ErrVersion] if the layout differs.
func OpenAreaReadOnly(f *os.File) (*Area, error) {
	a := &Area{file: f}
	if f == nil {
		return nil, errors.New("mount state: no file")
	}
	err := a.check()
	if err == nil {
		a.mem, err = unix.Mmap(int(f.Fd()), 0, slotsOffset, unix.PROT_READ, unix.MAP_SHARED)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("mount state: %w", err), f.Close())
	}
	return a, nil
}

// check validates the header and size before the file is mapped.
func (a *Area) check() error {
	var head [recordOffset]byte
	n, err := a.file.ReadAt(head[:], 0)
	switch {
	case n < len(head):
		return fmt.Errorf("header is truncated to %d bytes (%v)", n, err)
	case binary.NativeEndian.Uint64(head[offMagic:]) != magic:
		return errors.New("bad magic number")
	}
	if v := binary.NativeEndian.Uint32(head[offVersion:]); v != LayoutVersion {
		return fmt.Errorf("layout %d, not %d: %w", v, LayoutVersion, ErrVersion)
	}
	st, err := a.file.Stat()
	if err != nil {
		return err
	}
	if st.Size() < areaBytes || binary.NativeEndian.Uint32(head[offRecord:])&^secondRecord > MaxRecordBytes ||
		binary.NativeEndian.Uint32(head[offHandles:]) > MaxHandles ||
		binary.NativeEndian.Uint32(head[offSmallSlots:]) > slotsPerSize ||
		binary.NativeEndian.Uint32(head[offLargeSlots:]) > slotsPerSize {
		return errors.New("corrupt header")
	}
	return nil
}

func (a *Area) mapRange(offset int64, n int) ([]byte, error) {
	mem, err := unix.Mmap(int(a.file.Fd()), offset, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err == nil {
		_ = unix.Madvise(mem, unix.MADV_NOHUGEPAGE) // keeps the file sparse; fails without huge pages
	}
	return mem, err
}

// index rebuilds the in-memory indexes from the mapping.
func (a *Area) index() {
	a.slots = make(map[uint64]uint32)
	for i := range a.load32(offHandles) {
		at := handleAt(i)
		if a.load32(at+28) == 0 {
			a.free = append(a.free, i)
			continue
		}
		a.slots[a.load64(at)] = i
	}
}

// File returns the memfd. The caller must not close it.
func (a *Area) File() *os.File { return a.file }

// Record returns a copy of the mount description.
func (a *Area) Record() []byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	at, n := recordAt(a.load32(offRecord))
	return append([]byte(nil), a.mem[at:at+n]...)
}

// SetRecord atomically replaces the mount description. A record longer than MaxRecordBytes is an
// error, and the old one stays.
func (a *Area) SetRecord(record []byte) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(record) > MaxRecordBytes {
		return fmt.Errorf("mount state: record has %d bytes, limit is %d", len(record), MaxRecordBytes)
	}
	next := uint32(len(record)) | ^a.load32(offRecord)&secondRecord // the inactive buffer
	at, _ := recordAt(next)
	copy(a.mem[at:], record)
	a.store32(offRecord, next)
	return nil
}

// recordAt decodes the offset and length of the record.
func recordAt(word uint32) (at, n int) {
	at = recordOffset
	n = int(word &^ secondRecord)
	if word&secondRecord != 0 {
		at += MaxRecordBytes
	}
	return at, n
}

// Spill returns the memfd and the offset at which the Area's own data ends. When the disk is full, the caller can store
// directory entries in the memfd from that offset on.
func (a *Area) Spill() (*os.File, int64) { return a.file, max(areaBytes, int64(a.load64(offSpill))) }

// MoveSpill changes the offset that Spill returns, and records that no directory entries remain on the disk.
func (a *Area) MoveSpill(offset int64) { a.store64(offSpill, uint64(offset)) }

// SpillMoved reports whether any process has called MoveSpill.
func (a *Area) SpillMoved() bool { return a.load64(offSpill) != 0 }

// Close unmaps the Area and closes its file. The contents survive while another descriptor is open.
// The Area is closed even after an error, and further calls return nil.
func (a *Area) Close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mem == nil {
		return nil
	}
	err := unix.Munmap(a.mem)
	a.mem = nil
	return errors.Join(err, a.file.Close())
}

// Init returns the saved INIT request and reply, or nil.
func (a *Area) Init() (request, reply []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	lengths := a.load32(offInit)
	n, m := int(lengths&0xffff), int(lengths>>16)
	if n == 0 || n > maxInitBytes || m > maxInitBytes {
		return nil, nil
	}
	request = append(request, a.mem[initOffset:initOffset+n]...)
	return request, append(reply, a.mem[initOffset+maxInitBytes:initOffset+maxInitBytes+m]...)
}

// SaveInit saves the INIT request and reply. Only the first call has an effect. It rejects a
// message that exceeds the space reserved for it.
func (a *Area) SaveInit(request, reply []byte) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(request) > maxInitBytes || len(reply) > maxInitBytes {
		return fmt.Errorf("mount state: INIT messages have %d and %d bytes, limit is %d", len(request), len(reply),
			maxInitBytes)
	}
	if a.load32(offInit) != 0 {
		return nil
	}
	copy(a.mem[initOffset:], request)
	copy(a.mem[initOffset+maxInitBytes:], reply)
	a.store32(offInit, uint32(len(request))|uint32(len(reply))<<16)
	return nil
}

// NextHandle returns a file handle number that the mount has never used.
func (a *Area) NextHandle() uint64 { return atomic.AddUint64(a.word64(offNextHandle), 1) }

// Put records an open file. It returns ENFILE if MaxHandles files are open.
func (a *Area) Put(h Handle) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	i := a.load32(offHandles)
	if n := len(a.free); n > 0 {
		i, a.free = a.free[n-1], a.free[:n-1]
	} else if i >= MaxHandles {
		return fmt.Errorf("mount has %d open files: %w", i, syscall.ENFILE)
	} else {
		a.store32(offHandles, i+1) // the slot counts as free until its flags are set
	}
	at := handleAt(i)
	a.store64(at, h.FH)
	a.store64(at+8, h.NodeID)
	a.store64(at+16, h.Unique)
	a.store32(at+24, uint32(h.Backing))
	use := uint32(useOpen)
	if h.Direct {
		use |= useDirect
	}
	a.store32(at+28, use)
	a.slots[h.FH] = i
	return nil
}

// Drop removes an open file, if present.
func (a *Area) Drop(fh uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	i, ok := a.slots[fh]
	if !ok {
		return
	}
	a.store32(handleAt(i)+28, 0)
	delete(a.slots, fh)
	a.free = append(a.free, i)
}

// Handles returns the open files in no particular order.
func (a *Area) Handles() []Handle {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := make([]Handle, 0, len(a.slots))
	for _, i := range a.slots {
		at := handleAt(i)
		all = append(
			all,
			Handle{
				FH:      a.load64(at),
				NodeID:  a.load64(at + 8),
				Unique:  a.load64(at + 16),
				Backing: int32(a.load32(at + 24)),
				Direct:  a.load32(at+28)&useDirect != 0,
			},
		)
	}
	return all
}

func handleAt(i uint32) int { return handlesOffset + int(i)*handleBytes }

func (a *Area) word32(at int) *uint32 { return (*uint32)(unsafe.Pointer(&a.mem[at])) }
func (a *Area) word64(at int) *uint64 { return (*uint64)(unsafe.Pointer(&a.mem[at])) }

func (a *Area) load32(at int) uint32     { return atomic.LoadUint32(a.word32(at)) }
func (a *Area) load64(at int) uint64     { return atomic.LoadUint64(a.word64(at)) }
func (a *Area) store32(at int, v uint32) { atomic.StoreUint32(a.word32(at), v) }
func (a *Area) store64(at int, v uint64) { atomic.StoreUint64(a.word64(at), v) }
