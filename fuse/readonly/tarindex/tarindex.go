// Package tarindex locates the members of tar archives so that they can be read in place.
//
// [Scan] builds an [Index] from the headers alone. A [Cache] does so on demand, within a memory
// limit, and keeps recent indexes. An object version always yields the same index, so a lost index
// is simply rebuilt. Entries never point outside the archive.
//
// An index contains regular files and hard links to earlier files. "/a" and "./a" both become "a",
// and the last of several members with one name wins. These members are omitted and reported:
//   - symbolic links, devices, FIFOs and sparse files;
//   - names containing ".." or a component longer than 255 bytes;
//   - files with the same name as a directory;
//   - truncated files.
package tarindex

import (
	"errors"
	"fmt"
	"iter"
	"time"
	"unsafe"
)

// Limits of an index.
const (
	// MaxIndexBytes limits the memory of one index, to about 700,000 members. Larger tars are
	// rejected.
	MaxIndexBytes = 64 << 20
	// MaxHeaders limits the members scanned, including omitted ones.
	MaxHeaders = 16 << 20
	// MaxListedOmissions limits the omitted members listed by name. All are counted.
	MaxListedOmissions = 100

	maxHeaderBytes = 4 << 20 // headers of one member; archive/tar takes 1 MiB each of names and records
	maxPathBytes   = 4095
	maxPartBytes   = 255
)

// Reasons why a tar cannot be indexed. Test for them with errors.Is.
var (
	ErrNotTar     = errors.New("not a tar")
	ErrCompressed = errors.New("compressed: members cannot be read individually")
	ErrTooLarge   = errors.New("too many members to index")
	ErrUnreadable = errors.New("tar has no readable member")
)

// An Index locates the members of one version of a tar. It is immutable.
type Index struct {
	nodes   []node // 0 is the root
	names   []byte
	order   []uint32 // non-root nodes, sorted by parent and archive position
	table   table
	files   int
	refused refusal
	damage  string
	omitted omissions
}

// node is a member, or a directory.
type node struct {
	off, size int64
	mtime     int64  // seconds since 1970, 0 = unknown
	parent    uint32 // index in nodes
	name      uint32 // offset in names
	seq       uint32 // archive position
	first     uint32 // index in order of the first child
	count     uint32 // number of children
	nameLen   uint8
	dir       bool
}

const (
	nodeBytes = int64(unsafe.Sizeof(node{}))
	slotBytes = 4 // an element of Index.order or table.slots
	// baseBytes covers an Index, its list of omissions without their names, and its cache entry.
	baseBytes = 8 << 10
)

// Node is an entry of an index. The root is 0.
type Node uint32

// Entry describes a member.
type Entry struct {
	Name    string // base name
	Dir     bool
	Off     int64 // of the first byte in the tar
	Size    int64 // bytes
	ModTime time.Time
}

// An Omission is a member excluded from an index.
type Omission struct {
	Name   string // quoted if unprintable
	Reason string
}

type omissions struct {
	count     int64
	named     []Omission
	nameBytes int64 // total length of the names in named
}

// Err returns the error that kept the tar from being indexed, or nil.
func (x *Index) Err() error { return x.refused.err() }

// Damage describes the format error that ended the scan early, or returns "".
func (x *Index) Damage() string { return x.damage }

// Omitted returns the number of omitted members and the first [MaxListedOmissions] of them.
func (x *Index) Omitted() (count int64, first []Omission) { return x.omitted.count, x.omitted.named }

// Files returns the number of files in the index.
func (x *Index) Files() int { return x.files }

// Bytes returns the index's memory use, including spare capacity.
func (x *Index) Bytes() int64 {
	nodes := int64(cap(x.nodes)) * nodeBytes
	slots := int64(len(x.nodes)+len(x.table.slots)) * slotBytes
	return baseBytes + nodes + slots + int64(cap(x.names)) + x.omitted.nameBytes
}

// Child finds an entry of a directory by its name.
func (x *Index) Child(dir Node, name string) (Node, bool) {
	i, ok := x.table.find(x, uint32(dir), name)
	return Node(i), ok
}

// Find finds an entry by its path; "" is the root.
func (x *Index) Find(path string) (Node, bool) {
	at := Node(0)
	for len(path) > 0 {
		part := path
		path = ""
		for i := range len(part) {
			if part[i] == '/' {
				part, path = part[:i], part[i+1:]
				break
			}
		}
		var ok bool
		at, ok = x.Child(at, part)
		if !ok {
			return 0, false
		}
	}
	return at, true
}

// Len returns how many entries a directory has.
func (x *Index) Len(dir Node) int { return int(x.nodes[dir].count) }

// At returns the i-th entry of a directory, in the order of the tar.
func (x *Index) At(dir Node, i int) Node { return Node(x.order[int(x.nodes[dir].first)+i]) }

// Entry describes a node.
func (x *Index) Entry(n Node) Entry {
	v := &x.nodes[n]
	e := Entry{Name: string(x.name(uint32(n))), Dir: v.dir, Off: v.off, Size: v.size}
	if v.mtime != 0 {
		e.ModTime = time.Unix(v.mtime, 0)
	}
	return e
}

// Path returns the path of a node from the root of the tar.
func (x *Index) Path(n Node) string { return string(x.appendPath(nil, uint32(n))) }

func (x *Index) appendPath(b []byte, n uint32) []byte {
	var above []uint32
	for ; n != 0; n = x.nodes[n].parent {
		above = append(above, n)
	}
	for i := len(above) - 1; i >= 0; i-- {
		b = append(b, x.name(above[i])...)
		if i > 0 {
			b = append(b, '/')
		}
	}
	return b
}

// All yields the paths and entries of files and empty directories, in archive order.
func (x *Index) All() iter.Seq2[string, Entry] {
	return func(yield func(string, Entry) bool) {
		for _, n := range x.inTarOrder() {
			e := x.Entry(Node(n))
			if e.Dir && x.Len(Node(n)) > 0 {
				continue // implied by its children
			}
			if !yield(x.Path(Node(n)), e) {
				return
			}
		}
	}
}

func (x *Index) name(n uint32) []byte {
	v := &x.nodes[n]
	return x.names[v.name : v.name+uint32(v.nameLen)]
}

// A refusal is the reason a tar cannot be indexed.
type refusal struct {
	kind   refusalKind
	detail string
}

type refusalKind uint8

const (
	accepted refusalKind = iota
	refusedNotTar
	refusedCompressed
	refusedTooLarge
	refusedUnreadable
)

func (r refusal) err() error {
	var class error
	switch r.kind {
	case accepted:
		return nil
	case refusedCompressed:
		class = ErrCompressed
	case refusedTooLarge:
		class = ErrTooLarge
	case refusedUnreadable:
		class = ErrUnreadable
	default:
		class = ErrNotTar
	}
	if r.detail == "" {
		return class
	}
	return fmt.Errorf("%s: %w", r.detail, class)
}
