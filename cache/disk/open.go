package disk

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/reword"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Names in a cache directory.
const (
	lockName       = "lock"
	layoutName     = "layout"
	nodeIDName     = "node-id"
	cleanName      = "clean"
	totalsName     = "totals"
	objectsName    = "objects"
	quarantineName = "quarantine"
	dataSuffix     = ".data"
	metaSuffix     = ".meta"
	tempSuffix     = ".tmp"

	maxSmallFileBytes = 1 << 10
	maxTotalsBytes    = maxSmallFileBytes + 64*maxLarge
)

// prepare locks the directory and reads or creates its metadata files.
func (d *Dir) prepare() error {
	if err := d.fs.Mkdir(d.cfg.Path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return explain("make", err)
	}
	if err := d.takeLock(); err != nil {
		return err
	}
	if err := d.store.checkLayout(); err != nil {
		return err
	}
	if err := d.readNodeID(); err != nil {
		return err
	}
	fresh := true
	for _, name := range [...]string{quarantineName, objectsName} {
		switch err := d.fs.Mkdir(d.store.path(name), 0o700); {
		case errors.Is(err, fs.ErrExist):
			fresh = false
		case err != nil:
			return explain("make "+name, err)
		}
	}
	d.countQuarantined()
	return d.loadUsage(fresh)
}

// ErrLocked means that another process holds the lock of a cache directory.
var ErrLocked = errors.New("in use by another process")

// takeLock locks the directory and records this process's ID.
func (d *Dir) takeLock() error {
	f, err := d.openFile(d.store.path(lockName), os.O_RDWR|os.O_CREATE)
	if err != nil && d.State() == ReadOnly {
		err = unix.EROFS // there is no existing cache to serve
	}
	if err != nil {
		return explain("open lock", err)
	}
	d.lock = f
	err = flock(f, unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		pid := "unknown"
		if text, err := d.store.readSmall(lockName); err == nil && text != "" {
			pid = text
		}
		return fmt.Errorf("%w (pid %s): stop it, or use another directory", ErrLocked, pid)
	}
	if err != nil || isReadOnly(f) {
		return explain("lock", err)
	}
	pid := fmt.Appendf(nil, "%d\n", os.Getpid())
	err = f.Truncate(0)
	if err == nil {
		_, err = f.WriteAt(pid, 0)
	}
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) { // the cache is still readable
		d.log.Warn("cannot record process ID in the lock file", "error", err)
		return nil
	}
	return explain("write lock", err)
}

// InUse reports whether a process has the cache directory at path open. It creates nothing.
func InUse(path string) bool {
	f, err := os.Open(filepath.Join(path, lockName))
	if err != nil {
		return false
	}
	defer f.Close()
	return errors.Is(unix.Flock(int(f.Fd()), unix.LOCK_SH|unix.LOCK_NB), unix.EWOULDBLOCK)
}

func flock(f FSFile, how int) error {
	file := f.OS()
	if file == nil {
		return nil
	}
	conn, err := file.SyscallConn()
	if err != nil {
		return err
	}
	var lockErr error
	if err := conn.Control(func(fd uintptr) { lockErr = unix.Flock(int(fd), how) }); err != nil {
		return err
	}
	return lockErr
}

// explain turns a startup error into an actionable message.
func explain(what string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, unix.EACCES), errors.Is(err, unix.EPERM):
		return fmt.Errorf("not writable by uid %d: %w", os.Geteuid(), err)
	case errors.Is(err, unix.EROFS):
		return reword.Error(err, "on a read-only file system")
	case errors.Is(err, unix.ENOSPC), errors.Is(err, unix.EDQUOT):
		return fmt.Errorf("no space: free some, or use another directory: %w", err)
	case errors.Is(err, unix.ENOENT):
		return reword.Error(err, "parent directory does not exist: create it first")
	case errors.Is(err, unix.ENOTDIR):
		return reword.Error(err, "not a directory")
	}
	return fmt.Errorf("%s: %w", what, err)
}

// A faultyError also matches [ErrFaulty].
type faultyError struct{ error }

func (e faultyError) Unwrap() []error { return []error{e.error, ErrFaulty} }

// layoutFormat is the format of the layout file: version, chunk size and block size.
const layoutFormat = "shardwell cache, layout %d, chunk %d, block %d"

func layoutText(g chunk.Geometry) string {
	return fmt.Sprintf(layoutFormat, LayoutVersion, g.ChunkBytes, g.BlockBytes)
}

func parseLayout(text string) (g chunk.Geometry, err error) {
	var version int
	if _, err := fmt.Sscanf(text, layoutFormat, &version, &g.ChunkBytes, &g.BlockBytes); err != nil ||
		version != LayoutVersion {
		return g, fmt.Errorf("unsupported cache layout %q", text)
	}
	return g, g.Validate()
}

// readNodeID loads the directory's ID, or generates one if it is missing or invalid.
func (d *Dir) readNodeID() error {
	text, err := d.store.readSmall(nodeIDName)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return explain("read node-id", err)
	}
	if isNodeID(text) {
		d.nodeID = text
		return nil
	}
	if err == nil {
		d.log.Warn("node-id is damaged, generating a new one", "found", text)
	}
	var raw [8]byte
	rand.Read(raw[:])
	d.nodeID = hex.EncodeToString(raw[:])
	return explain("write node-id", d.store.writeSmall(nodeIDName, d.nodeID))
}

func isNodeID(text string) bool {
	raw, err := hex.DecodeString(text)
	return err == nil && len(raw) == 8 && text == strings.ToLower(text)
}

// cleanFormat is the format of the clean-shutdown file: the fields of the cached usage.
const cleanFormat = "%d bytes and %d inodes, of which copies have %d and %d."

// savesFormat follows cleanFormat if there are unread saves.
const savesFormat = " Unread saves have %d bytes."

// loadUsage reads and removes the clean-shutdown file. Without one, the saved totals apply until a walk in the
// background has corrected them. Without those, all used space of the file system is attributed to the cache
// until Run has counted, so that the size holds meanwhile.
func (d *Dir) loadUsage(fresh bool) error {
	g := &d.space
	if err := g.refresh(); err != nil {
		return explain("statfs", err)
	}
	text, err := d.store.readSmall(cleanName)
	if err == nil {
		if err := d.fs.Remove(d.store.path(cleanName)); err != nil && d.State() != ReadOnly {
			return explain("remove clean-shutdown file", err)
		}
	}
	u, clean := parseClean(text)
	saved, hasSaved := d.loadTotals()
	switch {
	case clean:
		g.cached = u
	case fresh:
	case hasSaved:
		g.cached = saved
		g.estimated = true
	default:
		g.cached.total.Bytes = g.statfs.UsedBytes
	}
	g.counted = fresh || clean || hasSaved
	if g.estimated || (!hasSaved && g.read().needsSampling()) { // the walk also finds the large objects
		d.reclaimer.walksDue = 1
	}
	return nil
}

// saveTotals writes the usage in cleanFormat, and then a line for each member of the largeSet, if the usage has
// changed. A directory that does not need sampling is quickly recounted, so its totals are removed instead.
func (d *Dir) saveTotals() {
	l := d.space.read()
	totals := ""
	if l.counted && l.needsSampling() {
		totals = formatClean(l.cached)
	}
	if totals == d.savedTotals || d.State() == Down {
		return
	}
	var err error
	if totals == "" {
		err = d.store.clearName(d.store.path(totalsName))
	} else {
		err = d.store.writeFile(totalsName, d.space.appendLarge([]byte(totals)))
	}
	if err != nil {
		d.log.Debug("save totals", "error", err)
		return
	}
	d.savedTotals = totals
}

func (g *gauge) appendLarge(text []byte) []byte {
	g.mu.Lock()
	large := maps.Clone(g.large)
	g.mu.Unlock()
	for id, bytes := range large {
		text = fmt.Appendf(text, "\n%s %d", id, bytes)
	}
	return text
}

// loadTotals is the inverse of saveTotals. It reports false if the file is missing or damaged.
func (d *Dir) loadTotals() (usage, bool) {
	text, _ := d.store.readFile(totalsName, maxTotalsBytes)
	lines := strings.Split(string(text), "\n")
	for _, line := range lines[1:] {
		name, size, _ := strings.Cut(line, " ")
		bytes, _ := strconv.ParseInt(size, 10, 64) // update ignores 0
		if id, err := chunk.ParseObjectID(name); err == nil {
			d.space.large.update(id, bytes)
		}
	}
	d.savedTotals = lines[0]
	return parseClean(lines[0])
}

func parseClean(text string) (u usage, ok bool) {
	_, err := fmt.Sscanf(text, cleanFormat, &u.total.Bytes, &u.total.Inodes, &u.copies.Bytes, &u.copies.Inodes)
	if _, rest, _ := strings.Cut(text, "."); rest != "" && err == nil {
		_, err = fmt.Sscanf(rest, savesFormat, &u.unreadSaveBytes)
	}
	return u, err == nil && u.total.Covers(u.copies) && u.copies.Covers(Amount{})
}

func formatClean(u usage) string {
	copies := u.copies.atMost(u.total).atLeast(Amount{}) // a change of ownership makes the count drift
	text := fmt.Sprintf(cleanFormat, u.total.Bytes, u.total.Inodes, copies.Bytes, copies.Inodes)
	if u.unreadSaveBytes > 0 {
		text += fmt.Sprintf(savesFormat, u.unreadSaveBytes)
	}
	return text
}

// markClean writes the clean-shutdown file if the usage is known.
func (d *Dir) markClean(quiet bool) error {
	l := d.space.read()
	if !quiet || !l.counted || l.estimated {
		return nil
	}
	return d.store.writeSmall(cleanName, formatClean(l.cached))
}
