// Package disk stores object blocks in cache directories. Each object version has a sparse data
// file of the object's size and a sidecar holding its identity, a presence bitmap and a CRC32C per
// block. An object of one small block is stored inline: at the end of its sidecar, in a single file.
//
// Reads verify checksums. Damage of any kind is counted, logged and reported as a miss. The package limits the size of
// each directory, and keeps a minimum of bytes and inodes free on its file system (the [Floor]). These limits also
// cover other files in the directory; see [Dir.SetBudget]. Callers fetch missing blocks and verify them before storing
// them.
//
// A block is "owned" if this node is responsible for caching it, and otherwise a "copy". Part of each directory, the
// relay reserve, is kept for copies, so that a full cache can still forward blocks to other nodes.
//
// # Crash consistency
//
// Nothing is synced. [File.Put] writes the data, the checksum and the presence bit, in that order.
// The page cache preserves this order when the process is killed, so a present block is intact.
//
// After a reboot, any subset of the writes may have reached the disk, and anything can happen to a directory while it
// is closed. Each call of [Open] therefore picks a random run ID, and each sidecar has a stamp that holds a run ID and
// the data file's inode number. If either value is not the current one, blocks are verified on first use. The stamp is
// renewed once all blocks have been verified.
//
// Passthrough reads bypass checksums. The stamp has its own checksummed "complete" flag, so a
// flipped presence bit cannot expose a hole. [Dir.Scrub] detects later corruption.
//
// # Open files
//
// Blocks of an acquired object are evicted in only two cases: to let the object stream through a full cache, and as a
// last resort before a save fails or pinned data is evicted. A file that was used for passthrough may still be
// memory-mapped, so it is never hole-punched or truncated, only unlinked.
package disk

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/meter"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// VerifyMode selects which reads are checksummed.
type VerifyMode uint8

const (
	// VerifyAuto verifies every read that goes through this package. It also allows passthrough, which skips checksums,
	// for files that are complete and were written or verified since [Open] and the last checksum failure.
	VerifyAuto VerifyMode = iota
	// VerifyAlways disables passthrough, so every read is verified.
	VerifyAlways
)

// Config configures a cache directory.
type Config struct {
	Path     string         // created if missing; the parent must exist
	Geometry chunk.Geometry // must match the geometry the directory was created with

	// SizeBytes limits the space allocated to all files in the directory. Zero allows all space above
	// the floor.
	SizeBytes int64
	Floor     Floor

	// MaxOpen is the maximum number of open objects. Each uses two file descriptors. If it is zero, the limit is
	// chosen so that the open objects of all directories in a [Set] use at most a quarter of RLIMIT_NOFILE.
	MaxOpen int

	// RelayBytes is the part of the size reserved for copies of blocks that other nodes own, so
	// that a full cache can still relay them. Zero uses [RelayBytes].
	RelayBytes int64
	// Policy decides ownership and eviction classes. If nil, the argument to Acquire decides
	// ownership and everything is evictable.
	Policy Policy
	// ProtectFor is how long mounted data stays protected after its last read. Zero means for as long as it is mounted.
	ProtectFor time.Duration
	// History, if not nil, remembers refused and evicted blocks. Directories can share it.
	History *evict.History

	// CallTimeout limits each file system call. A timeout counts as a disk failure. Zero disables
	// it.
	CallTimeout time.Duration
	// Arena, if not nil, is the source of the buffers that callers pass to Put and ReadRun. It saves a copy when
	// CallTimeout is set. A file system call may outlive its timeout, so it needs either a copy of each buffer or a
	// reference to it. A hung call holds its references until it ends.
	Arena *mem.Arena

	// ScrubRate is the rate, in bytes per second, at which [Set.Run] scrubs. Zero disables scrubbing.
	ScrubRate int64

	Verify VerifyMode
	Logger *slog.Logger // nil discards
	FS     FS           // nil means [OS]
}

// Per-directory limits.
const (
	trimAtOnce    = 4       // idle objects closed per call when too many are open
	shedAtOnce    = 64      // idle objects closed after EMFILE
	maxIdle       = 8192    // objects; each costs two descriptors and under 1 KiB of memory
	maxToVerify   = 1024    // queued objects; a later open queues one that did not fit
	scratchPerCPU = 4       // buffers for verifying partial blocks
	runBytes      = 4 << 20 // longest single read of whole blocks
	statfsMaxAge  = 500 * time.Millisecond
	walkNames     = 512 // names read from a directory at a time

	// A quota keeps one eviction candidate for every 16 files, so that a batch needs few walks.
	victimShare     = 16
	minSpareVictims = 4096
	maxSpareVictims = 64 << 10 // 4 MiB of memory

	measureEvery      = time.Second      // other programs also use space
	pinGrace          = measureEvery / 2 // pins are evicted only if the next measurement confirms the excess
	probeEvery        = 5 * time.Second
	idleTimeout       = 10 * time.Second // for an unused object; opening it again takes microseconds
	countBackoff      = 10 * time.Second // after a failed count
	minWalkBackoff    = time.Second      // after a walk that found no victim
	walkBackoffFactor = 20               // backoff as a multiple of the walk's duration
)

// Errors returned by this package. Test for them with errors.Is.
var (
	// ErrNotAdmitted means a block was not stored. A *[RejectError] gives the reason.
	ErrNotAdmitted = errors.New("not admitted to the disk cache")
	// ErrNotPresent means a requested block is not cached.
	ErrNotPresent = errors.New("not in the disk cache")
	// ErrTooManyOpen means [Config.MaxOpen] objects are in use.
	ErrTooManyOpen = errors.New("too many cached objects in use")
	// ErrDown means the disk is disabled after repeated failures.
	ErrDown = errors.New("cache disk is down")
	// ErrFaulty means Open failed because of a disk fault rather than a configuration error.
	ErrFaulty = errors.New("cache disk is faulty")
	// ErrClosed means the directory is closed.
	ErrClosed = errors.New("cache directory is closed")
)

// A Dir is an open cache directory. It is safe for concurrent use.
//
// The lock order is reclaimer.turn, relayWindow.sliding, File.mu, File.stripes, blockFile.writing,
// reclaimer.mu, fileTable.mu, relayWindow.mu, blockFile.mu, gauge.mu, the budget.
// A File.mu may be taken out of order only while that
// File is unreachable by other goroutines.
type Dir struct {
	writeMeter *meter.Meter // see SetWriteMeter; may be nil

	cfg      Config
	fs       FS
	log      *slog.Logger
	run      runID // random
	nodeID   string
	hadData  bool // at Open
	lock     FSFile
	scratch  *mem.Arena
	timeouts *timeoutFS // nil without a CallTimeout
	space    gauge

	store     storage
	files     fileTable
	ahead     aheadSet
	reclaimer reclaimer
	toVerify  chan chunk.ObjectID // objects that lack only verification for passthrough
	damage    damageHistory

	savedTotals string    // see saveTotals; used by Run, and then by Close
	usesSavedAt time.Time // see saveUsesIfDue; used by Run

	quarantined atomic.Int64 // number of files in quarantine/

	stats    Stats
	health   health
	opened   time.Time
	probedAt atomic.Int64 // last successful direct probe, in nanoseconds since opened; 0 if none
	noDirect atomic.Bool  // the file system lacks O_DIRECT
}

// Open initializes and locks a cache directory. It does not scan the contents, so it takes constant
// time. Errors caused by a failing disk match [ErrFaulty].
func Open(cfg Config) (*Dir, error) {
	if err := cfg.Geometry.Validate(); err != nil {
		return nil, fmt.Errorf("cache directory %s: %w", cfg.Path, err)
	}
	if cfg.Geometry.BlockBytes < chunk.MinBlockBytes {
		return nil, fmt.Errorf("cache directory %s: blocks need at least %d bytes", cfg.Path, chunk.MinBlockBytes)
	}
	if cfg.SizeBytes < 0 || cfg.Floor.Bytes < 0 || cfg.Floor.Percent < 0 || cfg.Floor.InodePercent < 0 ||
		cfg.RelayBytes < 0 {
		return nil, fmt.Errorf("cache directory %s: size and free-space limits must not be negative", cfg.Path)
	}
	if cfg.FS == nil {
		cfg.FS = OS{}
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.MaxOpen <= 0 {
		cfg.MaxOpen = defaultMaxOpen(1)
	}
	d := &Dir{
		cfg:    cfg,
		fs:     cfg.FS,
		log:    cfg.Logger.With("cacheDir", cfg.Path),
		opened: time.Now(),
		files:  fileTable{open: make(map[chunk.ObjectID]*File)},
	}
	rand.Read(d.run[:])
	d.toVerify = make(chan chunk.ObjectID, maxToVerify)
	d.reclaimer = reclaimer{d: d, kick: make(chan struct{}, 1), turn: make(chan struct{}, 1)}
	var err error
	blocks := scratchPerCPU * runtime.GOMAXPROCS(0)
	d.scratch, err = mem.New(int(cfg.Geometry.BlockBytes), int64(blocks)*cfg.Geometry.BlockBytes)
	if err != nil {
		return nil, err
	}
	if cfg.CallTimeout > 0 {
		d.timeouts, err = newTimeoutFS(cfg.FS, cfg.CallTimeout, cfg.Arena, int(cfg.Geometry.BlockBytes), d.noteHang)
		if err != nil {
			d.release()
			return nil, fmt.Errorf("cache directory %s: %w", cfg.Path, err)
		}
		d.fs = d.timeouts
	}
	d.space = gauge{
		fs:      d.fs,
		cfg:     &d.cfg,
		large:   make(largeSet),
		linked:  make(map[chunk.ObjectID]linkedFile),
		subdirs: make(map[byte]bool),
		loans:   make(map[chunk.ObjectID]*loan),
	}
	d.store = storage{fs: d.fs, root: cfg.Path, geometry: cfg.Geometry, log: d.log, onEmptied: d.reclaimer.recountLater}
	if err := d.prepare(); err != nil {
		err = d.store.markFaulty(err)
		d.release()
		return nil, fmt.Errorf("cache directory %s: %w", cfg.Path, err)
	}
	d.hadData = d.space.cached.total.positive()
	return d, nil
}

// release frees the lock and buffers.
func (d *Dir) release() {
	if d.lock != nil {
		d.lock.Close()
	}
	if err := d.scratch.Close(); err != nil {
		d.log.Error("cannot close cache directory", "error", err)
	}
	if d.timeouts != nil {
		if err := d.timeouts.close(); err != nil {
			d.log.Warn("cannot close cache directory", "error", err)
		}
	}
}

// defaultMaxOpen divides a quarter of the descriptors among dirs directories. The rest are for
// connections and mounts.
func defaultMaxOpen(dirs int) int {
	var lim unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &lim); err != nil {
		return 128
	}
	return int(max(16, min(lim.Cur, math.MaxInt32)/8/uint64(dirs)))
}

// Path returns the directory's path.
func (d *Dir) Path() string { return d.cfg.Path }

// NodeID returns the directory's random ID, as 16 lower-case hex digits. See also [Set.Identify].
func (d *Dir) NodeID() string { return d.nodeID }

// Stats returns the live counters.
func (d *Dir) Stats() *Stats { return &d.stats }

// Acquire opens an object for reading and writing. No file is created until the first [File.Put]. id must be obj.ID(),
// and owned reports whether this node owns the object. The caller must release the File. Acquire fails with [ErrDown],
// [ErrClosed] or [ErrTooManyOpen], or if it cannot load the object's files.
func (d *Dir) Acquire(obj chunk.Object, id chunk.ObjectID, owned bool) (*File, error) {
	f, err := d.take(id)
	if err != nil {
		return nil, fmt.Errorf("open %s in cache: %w", obj.URI(), err)
	}
	if err := f.load(&obj, owned); err != nil {
		f.Release()
		return nil, fmt.Errorf("open %s in cache: %w", obj.URI(), err)
	}
	d.files.trim(min(d.cfg.MaxOpen, maxIdle), trimAtOnce)
	return f, nil
}

// Find opens a cached object, or returns [ErrNotPresent]. The caller must release the File.
func (d *Dir) Find(id chunk.ObjectID) (*File, error) {
	f, err := d.take(id)
	if err != nil {
		return nil, fmt.Errorf("open object %s in cache: %w", id, err)
	}
	if err := f.load(nil, false); err != nil {
		f.Release()
		return nil, fmt.Errorf("open object %s in cache: %w", id, err)
	}
	d.files.trim(min(d.cfg.MaxOpen, maxIdle), trimAtOnce)
	return f, nil
}

// take adds a reference to an object's File without loading it.
func (d *Dir) take(id chunk.ObjectID) (*File, error) {
	if d.health.State() == Down {
		return nil, ErrDown
	}
	d.files.mu.Lock()
	defer d.files.mu.Unlock()
	if d.files.closed {
		return nil, ErrClosed
	}
	f := d.files.open[id]
	switch {
	case f == nil && len(d.files.open)-d.files.idle.n >= d.cfg.MaxOpen:
		return nil, ErrTooManyOpen
	case f == nil:
		f = &File{d: d, id: id}
		d.files.open[id] = f
	case f.refs == 0:
		d.files.idle.remove(f)
	}
	f.refs++
	return f, nil
}

// Close saves the usage and unlocks the directory. All files must be released, and Run
// must have returned. If objects are still in use, Close unlocks the directory all the same and
// returns an error.
func (d *Dir) Close() error {
	d.ahead.expire(time.Now().Add(aheadTTL))
	d.files.mu.Lock()
	if d.files.closed {
		d.files.mu.Unlock()
		return nil
	}
	d.files.closed = true
	inUse := 0
	files := make([]*File, 0, len(d.files.open))
	for _, f := range d.files.open {
		if f.refs > 0 {
			inUse++
			continue
		}
		files = append(files, f)
	}
	d.files.mu.Unlock()
	for _, f := range files {
		f.closeFiles()
	}
	d.saveTotals()
	if err := d.markClean(inUse == 0); err != nil { // the next start recounts
		d.log.Warn("cannot write clean-shutdown file", "error", err)
	}
	d.release()
	if inUse > 0 {
		return fmt.Errorf("close cache directory %s: %d objects are still in use", d.cfg.Path, inUse)
	}
	return nil
}

// Usage returns the bytes of cached objects and the size that the directory can reach. After an
// unclean stop both are estimates until Run has recounted.
func (d *Dir) Usage() (used, size int64) {
	l := d.space.read()
	return l.cached.total.Bytes, l.capacity.Bytes + l.otherBytes
}

// ShrunkFrom returns the directory's intended size in bytes, if other files on the file system have taken more than a
// quarter of that space. Otherwise it returns 0. The intended size is [Config.SizeBytes]. If no size is configured, it
// is the space that was available at startup.
func (d *Dir) ShrunkFrom() int64 {
	l := d.space.read()
	if l.capacity.Bytes+l.otherBytes < l.intendedBytes/4*3 {
		return l.intendedBytes
	}
	return 0
}

// UsageKnown reports whether the directory's usage has been counted. It is false after an unclean stop that left no
// saved totals, until Run has recounted. Meanwhile, [Dir.Usage] returns only an upper bound.
func (d *Dir) UsageKnown() bool { return d.space.read().counted }

// HasData reports whether the directory has held any object since it was opened. It never waits for the disk.
func (d *Dir) HasData() bool { return d.hadData || d.stats.StoredBlocks.Load() > 0 }

// Files returns the number of files that hold cached objects.
func (d *Dir) Files() int64 { return d.space.read().cached.total.Inodes }

// Capacity returns how many bytes owned blocks use, and how many they may use. The limit excludes the relay reserve and
// the files that are not cached objects.
func (d *Dir) Capacity() (owned, limit int64) {
	l := d.space.read()
	return max(0, l.cached.owned().Bytes), l.ownedLimit().Bytes
}

// Warmable returns the total space that a warm-up may fill with owned blocks. It is less than the limit that
// [Dir.Capacity] reports, for two reasons. Copies cannot be evicted while they are open for passthrough, and a margin
// stays free for state files, manifests and writes in progress.
func (d *Dir) Warmable() Amount {
	l := d.space.read()
	return l.ownedLimit().Minus(l.lent.copies).Minus(l.slack)
}

// Allocation returns how the directory's file system allocates space.
func (d *Dir) Allocation() Allocation { return d.space.allocation() }

// HasRoom reports whether owned data can grow by n without evicting other owned data.
func (d *Dir) HasRoom(n Amount) bool {
	l := d.space.read()
	return l.counted && l.fitsOwned(n.Plus(d.Allocation().forWrite(0)))
}

// PolicyChanged tells the directory that the [Policy] may now give different results. The directory discards the
// eviction candidates that it has chosen so far.
func (d *Dir) PolicyChanged() {
	d.reclaimer.demandCurrent.Store(false)
	d.reclaimer.victimsCurrent.Store(false)
	d.reclaimer.summary.Store(nil)
	d.reclaimer.pinsCurrent.Store(false)
	d.reclaimer.wake()
}

// Run does the background work until ctx is done. It recounts usage after an unclean stop, evicts data when space is
// short, verifies files for passthrough, and probes the disk's health.
func (d *Dir) Run(ctx context.Context) {
	var workers sync.WaitGroup
	defer workers.Wait()
	workers.Go(func() { d.verifyQueued(ctx) })
	rounds := make(chan struct{}, 1)
	defer close(rounds)
	workers.Go(func() {
		for range rounds {
			d.reclaimer.enforceQuotas(ctx) // reads the whole directory, and so must not hold the turn
		}
	})
	d.saveTotals()
	d.usesSavedAt = time.Now()
	tick := time.NewTicker(probeEvery)
	defer tick.Stop()
	for {
		var measure <-chan time.Time
		if state := d.State(); state == Down || state == ReadOnly {
			d.probe()
		} else {
			d.reclaimer.work(ctx)
			notify(rounds)
			measure = time.After(measureEvery)
		}
		select {
		case <-ctx.Done():
			return
		case <-d.reclaimer.kick:
		case <-measure:
		case <-tick.C:
			d.saveTotals()
			d.saveUsesIfDue()
			d.probePassthrough()
			d.ahead.expire(time.Now())
			d.files.closeIdleSince(time.Now().Add(-idleTimeout))
		}
	}
}
