// Package scratch holds the small files that programs create on an otherwise read-only mount, such as
// lock files.
//
// A [Table] is bounded, lives in memory and never reaches the origin. It saves every change to a file
// that the next server of the mount can read, so a lock keeps its inode across a restart. The caller
// decides which keys may be created, and the kernel checks permissions and implements the locks.
package scratch

import (
	"cmp"
	"maps"
	"os"
	"path"
	"slices"
	"sync"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/shardwell/shardwell/base/budget"
)

// Limits of a table. The Hugging Face client creates about 20 names for a model, and a list of its files
// that takes 250 bytes for each.
const (
	MaxNodes    = 1024
	MaxKeyBytes = 512
	// MaxDataBytes limits the content of all files, not counting the first freeBytes of each. A large
	// file therefore cannot keep a program from replacing a small one.
	MaxDataBytes = 256 << 10
	freeBytes    = 256
)

// Node IDs lie between those of the root and of the directory log. A directory's is odd, so that the
// kind of a removed node is still known.
const (
	firstID = 1 << 16
	endID   = 1 << 32
)

// IsID reports whether id is in the range of a table's node IDs.
func IsID(id uint64) bool { return id >= firstID && id < endID }

// A Node is a file or a directory.
type Node struct {
	ID       uint64
	Key      string // path below the mount's root; "" once removed
	Perm     uint32 // permission bits
	UID, GID uint32
	ModTime  time.Time
	Data     []byte // never modified in place
}

// IsDir reports whether n is a directory.
func (n Node) IsDir() bool { return n.ID%2 == 1 }

// state is the content of a table. A change replaces it.
type state struct {
	NextID uint64
	Nodes  map[uint64]Node
}

func (s state) find(key string) (Node, bool) {
	for _, n := range s.Nodes {
		if n.Key == key {
			return n, true
		}
	}
	return Node{}, false
}

// children returns the nodes in a directory, whose prefix is empty or ends in a slash, sorted by ID.
func (s state) children(prefix string) (nodes []Node) {
	for _, n := range s.Nodes {
		if parent, _ := path.Split(n.Key); n.Key != "" && parent == prefix {
			nodes = append(nodes, n)
		}
	}
	slices.SortFunc(nodes, func(a, b Node) int { return cmp.Compare(a.ID, b.ID) })
	return nodes
}

// check returns the error for a state that exceeds a limit.
func (s state) check() error {
	data := 0
	for _, n := range s.Nodes {
		if len(n.Key) > MaxKeyBytes {
			return syscall.ENAMETOOLONG
		}
		if !utf8.ValidString(n.Key) { // JSON would change it
			return syscall.EINVAL
		}
		data += max(0, len(n.Data)-freeBytes)
	}
	if len(s.Nodes) > MaxNodes || data > MaxDataBytes || s.NextID >= endID {
		return syscall.ENOSPC
	}
	return nil
}

// A Table is a tree of small files. It is safe for concurrent use. Its methods return a [syscall.Errno],
// or the error of saving a change. After an error the table is unchanged.
type Table struct {
	mu    sync.Mutex
	state state
	saved savedState
	opens map[uint64]int // handles by node ID; excludes those that a previous process opened
}

// Open returns the table that is saved in the [RegionBytes] of file from offset, which is empty if they
// were never written. It charges its memory to account. It fails if the region cannot be read.
func Open(file *os.File, offset int64, account *budget.Account) (*Table, error) {
	t := &Table{saved: savedState{file: file, offset: offset, account: account}, opens: make(map[uint64]int)}
	var err error
	t.state, err = t.saved.load()
	if err != nil {
		return nil, err
	}
	// The last release of a removed file cannot be recognized any more.
	maps.DeleteFunc(t.state.Nodes, func(_ uint64, n Node) bool { return n.Key == "" })
	return t, nil
}

// update applies change to a copy of the state, and adopts the copy once it is saved. The caller holds t.mu.
func (t *Table) update(change func(next *state) error) error {
	next := state{NextID: t.state.NextID, Nodes: maps.Clone(t.state.Nodes)}
	if err := change(&next); err != nil {
		return err
	}
	maps.DeleteFunc(next.Nodes, func(id uint64, n Node) bool { return n.Key == "" && t.opens[id] == 0 })
	if err := next.check(); err != nil {
		return err
	}
	if err := t.saved.store(next); err != nil {
		return err
	}
	t.state = next
	return nil
}

// Lookup returns the node with a key, which must not be empty.
func (t *Table) Lookup(key string) (Node, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state.find(key)
}

// Node returns the node with an ID. If that has been removed and is not open, the result is false and
// an empty node of the same kind.
func (t *Table) Node(id uint64) (Node, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n, ok := t.state.Nodes[id]
	n.ID = id
	return n, ok
}

// Children returns the nodes in a directory, sorted by ID. prefix is empty or ends in a slash.
func (t *Table) Children(prefix string) []Node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state.children(prefix)
}

// Create adds n as a directory or a file, and returns it with its ID and time. If a node of that kind has
// the key already, it returns that one, because the kernel repeats requests after a crash. It returns
// EEXIST if a node of the other kind has the key, ENAMETOOLONG or EINVAL for a key that is too long or
// not UTF-8, and ENOSPC if the table is full.
func (t *Table) Create(n Node, dir bool) (Node, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if existing, ok := t.state.find(n.Key); ok {
		if existing.IsDir() != dir {
			return Node{}, syscall.EEXIST
		}
		return existing, nil
	}
	err := t.update(func(next *state) error {
		n.ID = next.NextID
		if dir {
			n.ID++
		}
		n.ModTime = time.Now()
		next.NextID += 2
		next.Nodes[n.ID] = n
		return nil
	})
	return n, err
}

// Retain keeps the content of a node until Release is called, even if it is removed. It reports whether
// the node exists.
func (t *Table) Retain(id uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, ok := t.state.Nodes[id]
	if ok {
		t.opens[id]++
	}
	return ok
}

// Release undoes Retain. The next change frees a removed node.
func (t *Table) Release(id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.opens[id]--
	if t.opens[id] <= 0 {
		delete(t.opens, id)
	}
}

// Modify calls change for a node and returns the result. change must not alter the ID or the key. It
// returns ESTALE for an unknown ID, the error of change, or ENOSPC if the result does not fit.
func (t *Table) Modify(id uint64, change func(*Node) error) (Node, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	n, ok := t.state.Nodes[id]
	if !ok {
		return Node{}, syscall.ESTALE
	}
	if err := change(&n); err != nil {
		return Node{}, err
	}
	err := t.update(func(next *state) error {
		next.Nodes[id] = n
		return nil
	})
	return n, err
}

// Resize gives n a copy of its data that is cut or padded with zeros to size. It fails with ENOSPC if no
// table could hold that.
func (n *Node) Resize(size uint64) error {
	if size > MaxDataBytes+freeBytes {
		return syscall.ENOSPC
	}
	data := make([]byte, size)
	copy(data, n.Data)
	n.Data = data
	n.ModTime = time.Now()
	return nil
}

// Remove removes a file or an empty directory. It returns ENOENT if the key is missing, and ENOTEMPTY if
// it has children.
func (t *Table) Remove(key string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.update(func(next *state) error { return next.remove(key) })
}

func (s *state) remove(key string) error {
	n, ok := s.find(key)
	if !ok {
		return syscall.ENOENT
	}
	if len(s.children(key+"/")) > 0 {
		return syscall.ENOTEMPTY
	}
	n.Key = ""
	s.Nodes[n.ID] = n
	return nil
}

// Rename moves a file and replaces any other at the new key. For a directory it returns EXDEV, upon which
// programs copy it. It returns ENOENT if from is missing.
func (t *Table) Rename(from, to string) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.update(func(next *state) error {
		n, ok := next.find(from)
		if !ok {
			return syscall.ENOENT
		}
		if n.IsDir() {
			return syscall.EXDEV
		}
		if err := next.remove(to); err != nil && err != syscall.ENOENT {
			return err
		}
		n.Key = to
		next.Nodes[n.ID] = n
		return nil
	})
}
