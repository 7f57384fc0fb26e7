package namespace

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/readonly/dirlog"
	"github.com/shardwell/shardwell/fuse/readonly/tarindex"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// tarViewName is the unlisted directory that exposes archive members. A real key
// of that name takes precedence.
const tarViewName = ".tar"

// Tars provides the indexes of tar archives.
type Tars interface {
	// Index returns a tarindex error if obj is not a supported archive, and an
	// objstore error if it cannot be read.
	Index(ctx context.Context, obj chunk.Object) (*tarindex.Index, error)
}

// A tarView shows the members of DIR/x.tar under DIR/.tar/x.tar. It stores its
// nodes below the virtual root of the directory log, so they survive restarts:
//
//	SERIAL/                 DIR/.tar, named by the serial of DIR
//	SERIAL/x.tar/           has the size and ETag of the archive
//	SERIAL/x.tar/member     has its offset in place of an ETag
type tarView struct {
	src      *source
	resolver *resolver
	lister   *lister
}

func newTarView(src *source, r *resolver, l *lister) *tarView {
	return &tarView{src: src, resolver: r, lister: l}
}

// A tarLocation describes a directory of the tar view.
type tarLocation struct {
	keys    *dirlog.Dir  // DIR
	archive chunk.Object // zero for DIR/.tar
	path    string       // within the archive; empty or ending in a slash
}

func (l tarLocation) inArchive() bool { return l.archive.Key != "" }

// handles reports whether a lookup of name in d may involve the tar view.
func (t *tarView) handles(d *dirlog.Dir, name string) bool {
	return d.Virtual || name == tarViewName && t.src.Tars != nil
}

func (t *tarView) locate(d *dirlog.Dir) (tarLocation, error) {
	if loc, ok := d.Location.Load().(tarLocation); ok {
		return loc, nil
	}
	parent, index := t.src.Store.Owner(d.ID)
	if parent == nil {
		return tarLocation{}, ErrStale
	}
	v := parent.View(index, true)
	if above, _ := t.src.Store.Owner(parent.ID); above == nil { // parent is the virtual root
		serial, err := strconv.ParseUint(string(v.Name), 10, 32)
		keys := t.src.Store.Dir(uint32(serial))
		if err != nil || keys == nil {
			return tarLocation{}, ErrStale
		}
		return tarLocation{keys: keys}, nil
	}
	loc, err := t.locate(parent)
	if err != nil {
		return tarLocation{}, err
	}
	if loc.inArchive() {
		loc.path += string(v.Name) + "/"
	} else {
		loc.archive = t.src.object(loc.keys.Prefix, v)
	}
	d.Location.Store(loc)
	return loc, nil
}

func serialName(d *dirlog.Dir) string { return strconv.FormatUint(uint64(d.Serial), 10) }

// viewOf returns the record of d's ".tar" if it has been looked up.
func (t *tarView) viewOf(d *dirlog.Dir) (ref, bool) {
	if t.src.Tars == nil {
		return ref{}, false
	}
	root, err := t.src.Store.VirtualRoot()
	if err != nil {
		return ref{}, false
	}
	return findDir(root, serialName(d))
}

// knownDir is like findDir but excludes directories of replaced archives.
func (t *tarView) knownDir(d *dirlog.Dir, name string) (ref, bool) {
	r, ok := findDir(d, name)
	if !d.Virtual {
		if i, found := d.Find(name); found && !d.View(i, false).Deleted {
			return r, ok
		}
		return t.viewOf(d)
	}
	loc, err := t.locate(d)
	if !ok || err != nil {
		return ref{}, false
	}
	if !loc.inArchive() {
		loc.archive = t.src.object(loc.keys.Prefix, d.View(r.index, true))
	}
	_, ok = loc.current()
	return r, ok
}

// current returns the record of the archive unless it is known to be replaced.
func (l tarLocation) current() (ref, bool) {
	index, ok := l.keys.Find(path.Base(l.archive.Key))
	if !ok {
		return ref{}, false
	}
	v := l.keys.View(index, true)
	return ref{l.keys, index}, v.Kind == tree.File && v.ETag == l.archive.ETag && v.Size == l.archive.Size
}

func (t *tarView) lookup(ctx context.Context, d *dirlog.Dir, name string) (result, error) {
	if !d.Virtual {
		r, err := t.resolver.lookup(ctx, d, name)
		if err != nil || !r.missing() {
			return r, err
		}
		root, err := t.src.Store.VirtualRoot()
		if err != nil {
			return result{}, err
		}
		return putVirtual(root, tree.Entry{Name: serialName(d), Kind: tree.Dir}, r.ttl)
	}
	loc, err := t.locate(d)
	if err != nil {
		return result{}, err
	}
	if !loc.inArchive() {
		return t.lookupArchive(ctx, d, loc, name)
	}
	if err := t.authorize(ctx, loc); err != nil {
		return result{}, err
	}
	if index, ok := d.Find(name); ok {
		return result{ref{d, index}, t.memberTTL()}, nil
	}
	x, dir, err := t.index(ctx, loc)
	if err != nil {
		return result{}, err
	}
	n, ok := x.Child(dir, name)
	if !ok {
		return result{ttl: t.memberTTL()}, nil
	}
	return putVirtual(d, memberEntry(x.Entry(n)), t.memberTTL())
}

// memberTTL is limited only by authorization, since members never change.
func (t *tarView) memberTTL() time.Duration { return cmp.Or(t.src.authTTL(), Forever) }

func (t *tarView) lookupArchive(ctx context.Context, d *dirlog.Dir, loc tarLocation, name string) (result, error) {
	format, compressed := tarindex.CompressedName(name)
	if !compressed && !tarindex.TarName(name) {
		return result{ttl: Forever}, nil
	}
	r, err := t.resolver.lookup(ctx, loc.keys, name)
	switch {
	case err != nil || r.missing():
		return r, err
	case r.view().Kind != tree.File:
		return result{}, nil
	case compressed:
		return result{}, fmt.Errorf("%s: %w", format, tarindex.ErrCompressed)
	}
	return putVirtual(d, archiveEntry(r.ref), r.ttl)
}

func archiveEntry(file ref) tree.Entry {
	e, _ := file.dir.Entry(file.index)
	e.Kind = tree.Dir
	return e
}

func memberEntry(m tarindex.Entry) tree.Entry {
	e := tree.Entry{Name: m.Name, Kind: tree.Dir, ModTime: m.ModTime}
	if !m.Dir {
		e.Kind = tree.File
		e.Size = m.Size
		e.ETag = strconv.FormatInt(m.Off, 10)
	}
	return e
}

func putVirtual(d *dirlog.Dir, e tree.Entry, ttl time.Duration) (result, error) {
	index, _, err := d.Put(e, time.Now(), d.Generation())
	if err != nil {
		return result{}, err
	}
	return result{ref{d, index}, ttl}, nil
}

// index returns the index of an archive and the node of loc in it.
func (t *tarView) index(ctx context.Context, loc tarLocation) (*tarindex.Index, tarindex.Node, error) {
	if t.src.Tars == nil { // the view was disabled by a restart
		return nil, 0, ErrStale
	}
	x, err := t.src.Tars.Index(ctx, loc.archive)
	if err != nil {
		return nil, 0, err
	}
	n, ok := x.Find(strings.TrimSuffix(loc.path, "/"))
	if !ok || !x.Entry(n).Dir {
		return nil, 0, ErrStale
	}
	return x, n, nil
}

// authorize requires read access to the archive, since member names are its content.
func (t *tarView) authorize(ctx context.Context, loc tarLocation) error {
	if t.src.authTTL() == 0 {
		return nil
	}
	return t.checkOpen(ctx, loc)
}

func (t *tarView) checkOpen(ctx context.Context, loc tarLocation) error {
	archive, ok := loc.current()
	if !ok {
		return ErrStale
	}
	return t.resolver.checkOpen(ctx, archive)
}

func (t *tarView) extent(member ref) (Extent, error) {
	loc, err := t.locate(member.dir)
	if err != nil {
		return Extent{}, err
	}
	v := member.dir.View(member.index, true)
	off, err := strconv.ParseInt(v.ETag, 10, 64)
	if err != nil || !loc.inArchive() || off < 0 || off > loc.archive.Size || v.Size > loc.archive.Size-off {
		return Extent{}, fmt.Errorf("member %q: %w", v.Name, ErrStale)
	}
	name := loc.keys.Prefix + tarViewName + "/" + path.Base(loc.archive.Key) + "/" + loc.path + string(v.Name)
	return Extent{Object: loc.archive, Off: off, Size: v.Size, Name: name, Member: true}, nil
}

// wait is the counterpart of lister.wait.
func (t *tarView) wait(ctx context.Context, d *dirlog.Dir, pos uint32) error {
	loc, err := t.locate(d)
	if err != nil {
		return err
	}
	if !loc.inArchive() {
		return t.lister.wait(ctx, loc.keys, pos)
	}
	if err := t.authorize(ctx, loc); err != nil {
		return err
	}
	_, _, err = t.index(ctx, loc)
	return err
}

// scan is the counterpart of lister.scan.
func (t *tarView) scan(
	ctx context.Context, d *dirlog.Dir, pos uint32, emit func(result, uint32) bool,
) (_ uint32, pending bool, err error) {
	loc, err := t.locate(d)
	if err != nil {
		return pos, false, err
	}
	if !loc.inArchive() {
		pos, pending = t.lister.scan(loc.keys, pos, func(r result, pos uint32) bool {
			if v := r.view(); v.Kind != tree.File || v.NoETag || !tarindex.TarName(string(v.Name)) {
				return true
			}
			r, err = putVirtual(d, archiveEntry(r.ref), r.ttl)
			return err == nil && emit(r, pos)
		})
		return pos, pending, err
	}
	x, dir, err := t.index(ctx, loc)
	if err != nil {
		return pos, false, err
	}
	for ; int(pos) < x.Len(dir); pos++ {
		r, err := putVirtual(d, memberEntry(x.Entry(x.At(dir, int(pos)))), t.memberTTL())
		if err != nil || !emit(r, pos) {
			return pos, false, err
		}
	}
	return pos, false, nil
}

// yieldLinks yields d's ".tar" and the matching archives in it.
func (t *tarView) yieldLinks(d *dirlog.Dir, match string, yield func(Link) bool) bool {
	view, ok := t.viewOf(d)
	if !ok {
		return true
	}
	archives := t.src.Store.Known(view.dir.NodeID(view.index))
	return yield(Link{d.ID, tarViewName, tree.Dir}) && (archives == nil || yieldLinks(archives, match, yield))
}
