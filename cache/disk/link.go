package disk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

var errNotLinkable = errors.New("the file cannot become a data file")

// Link caches the whole object without copying it, by hard-linking src as the data file. src must hold exactly the
// object's bytes, and the cache never modifies it. Link does nothing if all blocks are already present.
//
// Link fails if the object is partly cached, if it is small enough to be stored inline, if src belongs to another cache
// directory, or if the policy refuses the object. The caller may then store the blocks one by one.
//
// Link needs no new space for the data, because src is already charged to the budget. The object counts as an
// unread save.
func (f *File) Link(src chunk.LocalFile) error {
	d := f.d
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.stored.Load()
	if b != nil && b.present.Load() == b.blocks {
		return nil
	}
	if b != nil || src.Dir() != d.cfg.Path || storesInline(f.obj, d.cfg.Geometry) || !f.admitsWhole() {
		return errNotLinkable
	}
	sums, err := f.blockSums(src)
	if err != nil {
		return err
	}
	want := usageOf(d.Allocation().forWrite(int64(len(sums))), true)
	pressure, reject := d.space.reserve(want)
	if reject != nil {
		return reject
	}
	defer d.space.unreserve(want)
	b, err = f.createWith(func(b *blockFile, temp string) error { return b.linkFiles(temp, src, sums) })
	if err != nil {
		return fmt.Errorf("link %s: %w", f.obj.URI(), err)
	}
	f.noteArrival(evict.Arrival{Cause: evict.Save})
	d.space.addLinked(f.id, linkedFile{src, f.obj.Size})
	b.updateUsage()
	d.space.expire() // the link has allocated nothing
	d.stats.StoredBlocks.Add(int64(b.blocks))
	d.stats.StoredBytes.Add(f.obj.Size)
	if pressure {
		d.reclaimer.wake()
	}
	return nil
}

// A linkedFile is both a charged file and a cached object. Counting it twice would evict its size again.
type linkedFile struct {
	src   chunk.LocalFile
	bytes int64
}

func (g *gauge) addLinked(id chunk.ObjectID, file linkedFile) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.budget != nil {
		g.linked[id] = file
	}
}

// linkedBytes returns the size of the cached objects that are still charged to the budget. mu must be held.
func (g *gauge) linkedBytes() (total int64) {
	for id, file := range g.linked {
		if file.src.IsCharged() {
			total += file.bytes
		} else {
			delete(g.linked, id)
		}
	}
	return total
}

// admitsWhole reports whether the disk's health and the policy allow all blocks of the object.
func (f *File) admitsWhole() bool {
	g := f.d.cfg.Geometry
	hasRoom := f.d.HasRoom(Amount{Bytes: f.obj.Size})
	var owned int64
	for index := range g.Chunks(f.obj.Size) {
		span := g.ChunkSpan(f.obj.Size, index)
		class, copied := f.classify(span.First)
		if class == evict.NoStore || (class == evict.Pinned && !hasRoom) { // it must not push out other pins
			return false
		}
		if !copied {
			_, n := g.Bytes(f.obj.Size, span)
			owned += n
		}
	}
	policy := f.d.cfg.Policy
	return f.d.State() == Normal && (policy == nil || owned == 0 || policy.Admits(f.obj, f.id, f.quotaBytes(owned)))
}

// blockSums returns the checksums of a sidecar.
func (f *File) blockSums(src chunk.Checksummer) (sums []byte, err error) {
	g := f.d.cfg.Geometry
	for block := range f.Blocks() {
		sum, err := src.Checksum(int64(block)*g.BlockBytes, int64(g.BlockLen(f.obj.Size, block)))
		if err != nil {
			return nil, err
		}
		if sum == 0 {
			return nil, plainRejects[RejectZeroSum]
		}
		sums = binary.LittleEndian.AppendUint32(sums, sum)
	}
	return sums, nil
}

// linkFiles sets b.data to a new name of src, and b.meta to a complete sidecar named temp.
func (b *blockFile) linkFiles(temp string, src chunk.LocalFile, sums []byte) (err error) {
	f, d := b.f, b.f.d
	b.meta, err = d.store.createFile(temp, b.mode)
	if err != nil {
		return err
	}
	name := d.store.dataPath(f.id)
	if err := d.store.clearName(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := d.WithTimeout("link", func() error { return src.Link(name) }, noop); err != nil {
		return err
	}
	b.data, err = d.fs.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	st, err := b.data.Stat()
	if err != nil {
		return err
	}
	if st.Size != f.obj.Size {
		return fmt.Errorf("data has %d bytes, want %d", st.Size, f.obj.Size)
	}
	b.inode = st.Inode
	b.complete = true
	b.shared = true
	b.present.Store(b.blocks)
	b.failures = d.damage.count.Load()
	sidecar := appendHeader(nil, f.obj, d.cfg.Geometry, b.l, stamp{d.run, b.failures, b.inode, b.complete, b.shared})
	for first := uint32(0); first < b.blocks; first += 64 {
		word := ^uint64(0) >> (64 - min(64, b.blocks-first))
		b.bits.word(first).Store(word)
		sidecar = binary.LittleEndian.AppendUint64(sidecar, word)
	}
	b.copies = d.copiesIn(b, f.owns)
	_, err = b.meta.WriteAt(append(sidecar, sums...), 0)
	return err
}
