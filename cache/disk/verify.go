package disk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// maxDamage bounds the findings that a [Report] lists; it counts all of them.
const maxDamage = 1000

// WholeObject is the value of Damage.Block when the entire object is affected.
const WholeObject = math.MaxUint32

// VerifyOptions configures [VerifyDir].
type VerifyOptions struct {
	// Repair drops damaged data and marks the rest verified. The directory must not be in use.
	Repair bool
	// Progress, if not nil, is called periodically from one goroutine.
	Progress func(Progress)
}

// Progress counts the work that [VerifyDir] has done.
type Progress struct {
	Objects    int64
	Bytes      int64 // checked so far
	TotalBytes int64 // allocated size at the start
}

// A Report is the result of [VerifyDir].
type Report struct {
	Objects int64
	Blocks  int64 // blocks verified
	Bytes   int64
	Damaged int64    // number of corrupt blocks and objects
	Damage  []Damage // the first 1000 of them
}

// A Damage describes one corrupt block or object.
type Damage struct {
	ID     chunk.ObjectID // zero for an unreadable subdirectory
	Object string         // URI, or "" if unknown
	Block  uint32         // or WholeObject
	File   string         // path
	Offset int64          // of the block in File
	Reason Loss
	Err    error // underlying error, or nil
}

func (d Damage) String() string {
	name := d.Object
	switch {
	case name != "":
	case d.ID == chunk.ObjectID{}:
		name = "object subdirectory"
	default:
		name = "object " + d.ID.String()
	}
	s := fmt.Sprintf("%s: %v: %s", name, d.Reason, d.File)
	if d.Block != WholeObject {
		s = fmt.Sprintf("%s: block %d: %v: %s at offset %d", name, d.Block, d.Reason, d.File, d.Offset)
	}
	if d.Err != nil {
		s += ": " + d.Err.Error()
	}
	return s
}

// verifier is one run of VerifyDir.
type verifier struct {
	d     *Dir
	opts  VerifyOptions
	buf   []byte
	rep   Report
	total int64
}

// VerifyDir verifies every block in a cache directory, dropping clean cached pages first. It
// returns damage in the Report; an error means the check could not run. Without Repair it changes
// nothing and can run alongside a node.
func VerifyDir(ctx context.Context, path string, opts VerifyOptions) (Report, error) {
	v := &verifier{opts: opts}
	fail := func(err error) (Report, error) {
		return v.rep, fmt.Errorf("verify cache directory %s: %w", path, err)
	}
	g, err := layoutIn(OS{}, path)
	if err != nil {
		return fail(err)
	}
	if opts.Repair {
		if v.d, err = Open(Config{Path: path, Geometry: g}); err != nil {
			return v.rep, err
		}
		defer v.d.Close()
	} else if v.d, err = readOnly(path, g); err != nil {
		return fail(err)
	} else {
		defer v.d.release()
	}
	v.buf = make([]byte, g.BlockBytes)
	_ = v.d.store.eachObject(ctx, func(id chunk.ObjectID) error {
		used, _ := v.d.store.usedBy(id)
		v.total += used
		return nil
	})
	if err := v.d.store.eachPrefix(ctx, func(p int) error { return v.subdir(ctx, p) }); err != nil {
		return fail(err)
	}
	return v.rep, nil
}

// subdir verifies one subdirectory, reporting it as damage if unreadable. It fails only if ctx is
// done.
func (v *verifier) subdir(ctx context.Context, p int) error {
	err := v.d.store.eachName(ctx, p, func(_ FSFile, name string) error {
		if id, kind, ok := parseName(name); ok && kind == metaSuffix {
			return v.object(ctx, id)
		}
		return nil
	})
	if err != nil && ctx.Err() == nil {
		v.record(Damage{Block: WholeObject, File: v.d.store.path(objectsName, fmt.Sprintf("%02x", p)), Reason: LossReadError, Err: err})
	}
	return ctx.Err()
}

// readOnly returns an unlocked Dir for inspection.
func readOnly(path string, g chunk.Geometry) (*Dir, error) {
	cfg := Config{Path: path, Geometry: g, FS: OS{}}
	d := &Dir{cfg: cfg, fs: cfg.FS, log: slog.New(slog.DiscardHandler), boot: bootID(""), access: os.O_RDONLY}
	d.store = storage{fs: d.fs, root: path, geometry: g, log: d.log}
	var err error
	d.scratch, err = mem.New(int(g.BlockBytes), int64(runtime.GOMAXPROCS(0))*g.BlockBytes)
	return d, err
}

// layoutIn reads a directory's geometry.
func layoutIn(fsys FS, path string) (g chunk.Geometry, err error) {
	s := &storage{fs: fsys, root: path}
	text, err := s.readSmall(layoutName)
	if errors.Is(err, fs.ErrNotExist) {
		return g, errors.New("not a cache directory: the layout file is missing")
	}
	if err != nil {
		return g, err
	}
	return parseLayout(text)
}

// object verifies one object. It fails only if ctx is done.
func (v *verifier) object(ctx context.Context, id chunk.ObjectID) error {
	f, err := v.open(id)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // evicted concurrently
	}
	v.rep.Objects++
	if err != nil {
		v.whole(id, err)
		return nil
	}
	defer f.stored.Load().close()
	if v.opts.Repair {
		if f, err = v.d.Find(id); err != nil {
			v.whole(id, err)
			return nil
		}
		defer f.Release()
	}
	b := f.stored.Load()
	dropCache(b.data)
	defer dropCache(b.data)
	for block := range b.blocks {
		if !b.has(block) {
			continue
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		v.block(f, b, block)
	}
	v.progress()
	return nil
}

// open opens an object outside the file table.
func (v *verifier) open(id chunk.ObjectID) (*File, error) {
	f := &File{d: v.d, id: id}
	meta, err := v.d.fs.OpenFile(v.d.store.metaPath(id), os.O_RDONLY, 0)
	if err == nil {
		if err = f.openBlockFile(meta); err == nil {
			return f, nil
		}
		meta.Close()
	}
	if _, gone := v.d.fs.Stat(v.d.store.metaPath(id)); errors.Is(gone, fs.ErrNotExist) {
		return nil, gone // evicted between the opening of its two files
	}
	if v.opts.Repair {
		if again, findErr := v.d.Find(id); findErr == nil {
			again.Release()
		}
	}
	return nil, err
}

// whole records that an entire object is corrupt.
func (v *verifier) whole(id chunk.ObjectID, err error) {
	dmg := Damage{ID: id, Block: WholeObject, File: v.d.store.metaPath(id), Reason: LossReadError, Err: err}
	var l *lossError
	if errors.As(err, &l) {
		dmg.Reason = l.loss
	}
	v.record(dmg)
}

func (v *verifier) record(dmg Damage) {
	v.rep.Damaged++
	if len(v.rep.Damage) < maxDamage {
		v.rep.Damage = append(v.rep.Damage, dmg)
	}
}

// block verifies one cached block.
func (v *verifier) block(f *File, b *blockFile, block uint32) {
	p := v.buf[:v.d.cfg.Geometry.BlockLen(f.obj.Size, block)]
	v.rep.Blocks++
	v.rep.Bytes += int64(len(p))
	if v.rep.Blocks%1024 == 0 {
		v.progress()
	}
	err := b.tryBlock(p, block)
	if err != nil && !v.opts.Repair && b.readBits() == nil {
		// A running node may have just replaced the block.
		if !b.has(block) {
			return
		}
		err = b.tryBlock(p, block)
	}
	if v.opts.Repair {
		if err == nil {
			b.markVerified(block, len(p))
		} else {
			f.Suspect(block)
		}
	}
	if err == nil {
		return
	}
	dmg := Damage{ID: f.id, Object: f.obj.URI(), Block: block, File: v.d.store.dataPath(f.id),
		Offset: int64(block) * v.d.cfg.Geometry.BlockBytes, Reason: LossReadError, Err: err}
	if errors.Is(err, errChecksum) {
		dmg.Reason, dmg.Err = LossChecksum, nil
	}
	v.record(dmg)
}

func (v *verifier) progress() {
	if v.opts.Progress != nil {
		v.opts.Progress(Progress{Objects: v.rep.Objects, Bytes: v.rep.Bytes, TotalBytes: max(v.total, v.rep.Bytes)})
	}
}

// dropCache evicts a file's clean pages so that verification reads the disk and does not fill
// memory.
func dropCache(f FSFile) {
	if file := f.OS(); file != nil {
		if conn, err := file.SyscallConn(); err == nil {
			_ = conn.Control(func(fd uintptr) { _ = unix.Fadvise(int(fd), 0, 0, unix.FADV_DONTNEED) })
		}
	}
}
