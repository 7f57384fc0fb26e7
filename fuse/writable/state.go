package writable

import (
	"syscall"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// attrs is the fixed-size part of a node's state. Its layout is part of handover.LayoutVersion.
type attrs struct {
	ID         uint64 // 0 in a free slot
	Lookups    uint64 // references held by the kernel
	Size       int64  // including changes that are not stored
	StoredSize int64
	ModTime    int64  // in Unix nanoseconds
	Mode       uint32 // type and permissions
	Writer     uint32 // the process that last opened the file for writing

	_       [2]bool // for the named states; see nameFlags
	Writing bool    // open for writing
	Written bool    // was ever modified, so the kernel's pages may be outdated
	_       [2]bool // for the named states; see nameFlags
	Marked  bool    // a directory that is known to exist even when empty
}

// An extension is the part of a state that is saved at the end of its slot. Daemons that do not
// know it leave zeros there, so they can exchange a mount with this one. New fields go first, which
// keeps the offsets of the others.
type extension struct {
	Chosen savedChange // the [objstore.Saved.Chosen] of a file that has never been stored

	Holder      holderID // of the root
	KernelLocks bool     // of the root: a daemon that leaves locks to the kernel has made the mount

	Doubt         doubt
	AppendRequest uint64 // the latest WRITE that has appended to a file with CaughtUp
	AppendAt      int64  // its offset
	Removal       uint64 // the latest request that has found the object under its removal lease

	_        bool    // for the named states; see nameFlags
	CaughtUp bool    // the content has changed without the kernel's knowledge; see core.catchUp
	_        [2]bool // for the named states; see nameFlags
	HasMode  bool    // a program has chosen the permissions in Mode
	_        [5]bool // for the named states; see nameFlags

	Losses   uint64  // of the root: the failed saves that no sync has reported
	StoredAt int64   // when this mount last stored the file, in Unix nanoseconds
	Awaited  uint64  // the Changes for which a sync waits, or 0
	Deferred bool    // a close or kill has left changes to the timer, which holds one of the Lookups
	_        [2]bool // for the named states; see nameFlags

	Staging staging.ID // the file with the current content, if any
	Changes uint64     // counts writes and truncations
	Attempt attempt    // an earlier store that may have succeeded
	Creator uint32     // the user that owns the node, or 0 for the owner of the mount

	Storing    bool // a store of the current content has started, and may have succeeded
	Redirected bool // a writer has held the file as a standard stream
	Log        bool // useful even if incomplete; see detectLog

	Rename     renameIntent
	OriginTime int64 // the origin's time at the last lookup or store, which utimens does not change
}

// A holderID identifies a mount in its leases.
type holderID [16]byte

// A state is the part of a node that survives a restart.
type state struct {
	attrs
	extension
	key      string // without a trailing slash
	version  version
	renameTo string // the new name of a directory while its Rename is unfinished

	name     nameState
	content  contentState
	edit     editState
	creation creationState

	linkTarget string // of a symbolic link; after a restart, the next lookup restores it
	withheld   uint32 // see [objstore.Info.Withheld]; likewise

	// These fields do not survive a restart, which at worst causes a further copy.
	fileTime      int64   // the latest [objstore.Info.FileTime] that a lookup has found
	hasChosenTime bool    // a program has set ModTime since the last change
	gapless       int64   // the bytes from the start that have been written since the last store or truncation
	isOutput      bool    // the Log was detected by a standard stream, and not by an append
	isComplete    bool    // the killed writers had finished; see checkpoint.IsComplete
	lostLease     error   // the result of core.fence for a writer that has opened the file
	childKilledAt uint64  // the Changes when a process that had only inherited the empty file was killed
	rewrittenAt   uint64  // the Changes after the latest one that did not add to the end
	copyKey       string  // the target of the latest call of keepPrevious
	copiedVersion version // the version that keepPrevious has copied
}

func (s state) isDir() bool { return s.Mode&syscall.S_IFDIR != 0 }

// local reports whether this mount, and not the origin, has the current content.
func (s state) local() bool { return s.content != contentStored && !s.isLost() }

// changing reports whether the file is local, or has a writer that can make it so at any time.
func (s state) changing() bool { return (s.Writing && !s.isLost()) || s.local() }

func (s state) isEmptyFile() bool { return !s.isDir() && !s.isLost() && s.StoredSize == 0 }

// isNew reports whether the node is a file whose creation has not completed.
func (s state) isNew() bool { return s.content == contentNew }

// unsaved reports whether the node has changes that are yet to be stored.
func (s state) unsaved() bool { return s.local() && !s.isUnlinked() }

// isEmptied reports whether the file has been created or truncated, and has no data yet.
func (s state) isEmptied() bool { return s.unsaved() && s.Size == 0 }

func (s state) info() objstore.Info {
	return objstore.Info{Key: s.key, Size: s.StoredSize, ETag: s.version.tag()}
}

func (s state) matches(e tree.Entry, cfg *Config) bool {
	if s.isDir() {
		return e.Kind == tree.Dir
	}
	return e.Kind == tree.File && !s.isLost() && cfg.hasVersion(s, e.ETag) && s.StoredSize == e.Size
}
