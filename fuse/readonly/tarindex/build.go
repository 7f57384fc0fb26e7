package tarindex

import (
	"cmp"
	"hash/maphash"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/base/printable"
)

// Reasons for omitting a member.
const (
	reasonParent   = `its name has a ".." part`
	reasonLong     = "its name is too long"
	reasonNoName   = "it has no name"
	reasonNul      = "its name holds a NUL byte"
	reasonIsDir    = "it is also a directory"
	reasonSymlink  = "symbolic links are not shown"
	reasonNoTarget = "its link target does not precede it"
	reasonSpecial  = "devices and FIFOs are not shown"
	reasonSparse   = "sparse files cannot be read in place"
	reasonKind     = "its type is not supported"
	reasonCut      = "it is cut off by the end of the tar"
)

// A builder constructs an index from members in archive order.
type builder struct {
	x   *Index
	seq uint32
}

func newBuilder() *builder {
	return &builder{x: &Index{nodes: []node{{dir: true}}}}
}

// A member is a parsed header with a cleaned path.
type member struct {
	path  string
	off   int64
	size  int64
	mtime int64
	dir   bool
}

// full reports whether the index exceeds [MaxIndexBytes].
func (b *builder) full() bool { return b.x.Bytes() > MaxIndexBytes }

// omit records a member that is not indexed.
func (b *builder) omit(name, reason string) {
	l := &b.x.omitted
	l.count++
	if len(l.named) < MaxListedOmissions {
		name = displayName(name)
		l.named = append(l.named, Omission{Name: name, Reason: reason})
		l.nameBytes += int64(len(name))
	}
}

// displayName truncates a name and quotes it if it is unsafe for a terminal.
func displayName(name string) string {
	if len(name) > maxPartBytes {
		name = name[:maxPartBytes]
	}
	return strings.Clone(printable.String(name))
}

// clean returns name as a relative path, or the reason it is invalid. The root is "".
func clean(name string) (path, reason string) {
	if strings.IndexByte(name, 0) >= 0 {
		return "", reasonNul
	}
	var b strings.Builder
	for part := range strings.SplitSeq(name, "/") {
		switch {
		case part == "" || part == ".":
			continue
		case part == "..":
			return "", reasonParent
		case b.Len() > 0:
			b.WriteByte('/')
		}
		b.WriteString(part)
		if len(part) > maxPartBytes || b.Len() > maxPathBytes {
			return "", reasonLong
		}
	}
	return b.String(), ""
}

// add inserts a member.
func (b *builder) add(m member) {
	if m.path == "" {
		return // the root
	}
	b.seq++
	n, ok := b.enter(m.path)
	if !ok {
		return
	}
	x := b.x
	v := &x.nodes[n]
	isNew := v.seq == 0
	switch {
	case m.dir && isNew:
		v.dir, v.seq = true, b.seq
	case m.dir && !v.dir:
		b.convertToDir(n)
	case m.dir:
	case v.dir && !isNew:
		b.omit(m.path, reasonIsDir)
		return
	default:
		if isNew {
			x.files++
		}
		v.seq = b.seq // the last duplicate wins
		v.off, v.size = m.off, m.size
	}
	v.mtime = m.mtime
}

// link adds a hard link and reports whether its target exists.
func (b *builder) link(path, target string, mtime int64) bool {
	to, reason := clean(target)
	n, ok := b.x.Find(to)
	if reason != "" || !ok || to == "" || b.x.nodes[n].dir {
		return false
	}
	v := b.x.nodes[n]
	b.add(member{path: path, off: v.off, size: v.size, mtime: mtime})
	return true
}

// convertToDir replaces a file with a directory of the same name.
func (b *builder) convertToDir(n uint32) {
	x := b.x
	b.omit(string(x.appendPath(nil, n)), reasonIsDir)
	v := &x.nodes[n]
	v.dir = true
	v.off = 0
	v.size = 0
	v.mtime = 0
	x.files--
}

// enter returns the node for path, creating it and its parents if needed. A new node has seq 0.
func (b *builder) enter(path string) (n uint32, ok bool) {
	at := uint32(0)
	for {
		part, rest, more := strings.Cut(path, "/")
		child, found := b.x.table.find(b.x, at, part)
		if !found {
			child = b.append(at, part)
		}
		if !more {
			return child, true
		}
		v := &b.x.nodes[child]
		switch {
		case !found:
			v.dir, v.seq = true, b.seq
		case !v.dir:
			b.convertToDir(child)
		}
		at, path = child, rest
	}
}

func (b *builder) append(parent uint32, name string) uint32 {
	x := b.x
	n := uint32(len(x.nodes))
	x.nodes = append(x.nodes, node{parent: parent, name: uint32(len(x.names)), nameLen: uint8(len(name))})
	x.names = append(x.names, name...)
	x.table.add(x, n)
	return n
}

// finish sorts each directory and returns the index. The builder must not be reused.
func (b *builder) finish() *Index {
	x := b.x
	x.order = make([]uint32, 0, len(x.nodes)-1)
	for i := 1; i < len(x.nodes); i++ {
		x.order = append(x.order, uint32(i))
	}
	slices.SortFunc(x.order, func(i, j uint32) int {
		a, b := &x.nodes[i], &x.nodes[j]
		return cmp.Or(cmp.Compare(a.parent, b.parent), cmp.Compare(a.seq, b.seq), cmp.Compare(i, j))
	})
	for i, n := range x.order {
		p := &x.nodes[x.nodes[n].parent]
		if p.count == 0 {
			p.first = uint32(i)
		}
		p.count++
	}
	return x
}

// inTarOrder returns all nodes except the root, in archive order.
func (x *Index) inTarOrder() []uint32 {
	all := slices.Clone(x.order)
	slices.SortFunc(all, func(i, j uint32) int {
		return cmp.Or(cmp.Compare(x.nodes[i].seq, x.nodes[j].seq), cmp.Compare(i, j))
	})
	return all
}

// table is an open-addressing hash table from parent and name to node. Empty slots are 0.
type table struct {
	slots []uint32
	used  int
}

var seed = maphash.MakeSeed()

func hashOf(parent uint32, name string) uint32 {
	return uint32(maphash.String(seed, name)) ^ parent*0x9e3779b1
}

// find returns the node with a name in a directory.
func (t *table) find(x *Index, parent uint32, name string) (uint32, bool) {
	if len(t.slots) == 0 {
		return 0, false
	}
	mask := uint32(len(t.slots) - 1)
	for i := hashOf(parent, name) & mask; t.slots[i] != 0; i = (i + 1) & mask {
		n := t.slots[i]
		if x.nodes[n].parent == parent && string(x.name(n)) == name {
			return n, true
		}
	}
	return 0, false
}

// add inserts a new node.
func (t *table) add(x *Index, n uint32) {
	if (t.used+1)*2 > len(t.slots) {
		old := t.slots
		t.slots = make([]uint32, max(16, 2*len(old)))
		for _, o := range old {
			if o != 0 {
				t.place(x, o)
			}
		}
	}
	t.place(x, n)
	t.used++
}

func (t *table) place(x *Index, n uint32) {
	mask := uint32(len(t.slots) - 1)
	i := hashOf(x.nodes[n].parent, string(x.name(n))) & mask
	for t.slots[i] != 0 {
		i = (i + 1) & mask
	}
	t.slots[i] = n
}
