package objstore

import (
	"context"
	"encoding/binary"
	"iter"
	"slices"
)

// The permission bits of one class of users; see inode(7).
const (
	MaySearch = 0o1
	MayWrite  = 0o2
	MayRead   = 0o4
)

// The extended attributes that hold POSIX access control lists.
const (
	ACLXattr        = "system.posix_acl_access"
	DefaultACLXattr = "system.posix_acl_default"
)

// A User holds the IDs by which a file system decides access.
type User struct {
	UID, GID uint32
	Groups   []uint32
}

func (u User) isIn(group uint32) bool { return u.GID == group || slices.Contains(u.Groups, group) }

// Permissions say who may access a file or directory of a directory origin.
type Permissions struct {
	UID, GID uint32
	Mode     uint32 // without the type
	// ACL and DefaultACL are empty if there is none. With an ACL, the group's bits in Mode are only an upper bound.
	ACL, DefaultACL ACL
	// HasServerACL is set if a list that only the file system can evaluate may apply too, as on NFS version 4.
	HasServerACL bool
}

// Allows reports whether an unprivileged user has all the wanted permissions; see acl(5). It ignores HasServerACL.
func (p Permissions) Allows(u User, want uint32) bool {
	grants := func(bits uint32) bool { return bits&want == want }
	if u.UID == p.UID {
		return grants(p.Mode >> 6)
	}
	mask := p.Mode >> 3 & 0o7
	if p.ACL == "" || mask == 0 { // Linux does not consult a list whose mask is empty
		if u.isIn(p.GID) {
			return grants(mask)
		}
		return grants(p.Mode)
	}
	isInGroup := false
	for e := range p.ACL.entries() { // users come before groups
		switch {
		case e.tag == aclUser && e.id == u.UID:
			return grants(e.bits & mask)
		case e.tag == aclOwningGroup && u.isIn(p.GID), e.tag == aclGroup && u.isIn(e.id):
			if grants(e.bits & mask) {
				return true
			}
			isInGroup = true
		}
	}
	return !isInGroup && grants(p.Mode)
}

// PlainMode returns the widest mode that, without the ACL, grants nobody more than p does.
func (p Permissions) PlainMode() uint32 {
	mask := p.Mode >> 3 & 0o7
	group := mask
	others := p.Mode & 0o7
	for e := range p.ACL.entries() {
		if e.tag == aclUser || e.tag == aclOwningGroup {
			group &= e.bits
		}
		if e.tag == aclUser || e.tag == aclGroup {
			others &= e.bits & mask
		}
	}
	return p.Mode&^0o077 | group<<3 | others
}

// WithheldByDir is like [Withheld] for a directory, which also protects its files if it only denies searching.
func WithheldByDir(mode uint32) uint32 { return Withheld(mode) | 0o011&^mode }

// AllowsAll reports whether every user is known to have the wanted permissions.
func (p Permissions) AllowsAll(want uint32) bool {
	all := want * 0o111
	return !p.HasServerACL && p.PlainMode()&all == all
}

// An ACL is a POSIX access control list, in the format of its extended attribute.
type ACL string

// The layout of an ACL and the tags of its entries, from linux/posix_acl_xattr.h and linux/posix_acl.h.
const (
	aclHeaderBytes = 4
	aclEntryBytes  = 8

	aclOwner       = 0x01
	aclUser        = 0x02
	aclOwningGroup = 0x04
	aclGroup       = 0x08
	aclMask        = 0x10
	aclOthers      = 0x20
)

type aclEntry struct{ tag, bits, id uint32 }

func (a ACL) entries() iter.Seq[aclEntry] {
	return func(yield func(aclEntry) bool) {
		for at := aclHeaderBytes; at+aclEntryBytes <= len(a); at += aclEntryBytes {
			b := []byte(a[at : at+aclEntryBytes])
			e := aclEntry{
				tag:  uint32(binary.LittleEndian.Uint16(b)),
				bits: uint32(binary.LittleEndian.Uint16(b[2:])) & 0o7,
				id:   binary.LittleEndian.Uint32(b[4:]),
			}
			if !yield(e) {
				return
			}
		}
	}
}

// Mode returns the permission bits that a file gets with the list. isExtended reports whether the list says more than
// those bits.
func (a ACL) Mode() (mode uint32, isExtended bool) {
	for e := range a.entries() {
		switch e.tag {
		case aclOwner:
			mode |= e.bits << 6
		case aclOwningGroup:
			mode |= e.bits << 3
		case aclMask: // it follows the groups
			mode = mode&^0o070 | e.bits<<3
			isExtended = true
		case aclOthers:
			mode |= e.bits
		}
	}
	return mode, isExtended
}

// PermissionFields is a set of the fields of [Permissions].
type PermissionFields uint32

// The members of PermissionFields. Journals store these values.
const (
	FieldUID PermissionFields = 1 << iota
	FieldGID
	FieldMode
	FieldACL
	FieldDefaultACL
)

// A PermissionChange sets some fields of a file's permissions. The zero value changes nothing.
type PermissionChange struct {
	Fields PermissionFields
	To     Permissions
}

// Sets reports whether c sets any of the fields.
func (c PermissionChange) Sets(fields PermissionFields) bool { return c.Fields&fields != 0 }

// Apply returns p with the change.
func (c PermissionChange) Apply(p Permissions) Permissions {
	if c.Sets(FieldUID) {
		p.UID = c.To.UID
	}
	if c.Sets(FieldGID) {
		p.GID = c.To.GID
	}
	if c.Sets(FieldMode) {
		p.Mode = c.To.Mode
	}
	if c.Sets(FieldACL) {
		p.ACL = c.To.ACL
	}
	if c.Sets(FieldDefaultACL) {
		p.DefaultACL = c.To.DefaultACL
	}
	return p
}

// Then returns the change that has the effect of c followed by next.
func (c PermissionChange) Then(next PermissionChange) PermissionChange {
	return PermissionChange{c.Fields | next.Fields, next.Apply(c.To)}
}

// AnyOwner lets [PermissionSetter.SetPermissions] change a file regardless of its owner. It is not a valid user ID.
const AnyOwner = 1<<32 - 1

// A PermissionSetter is the [Namespace] of an origin whose files have owners.
type PermissionSetter interface {
	// SetPermissions changes a file or directory, after all earlier changes have reached the origin. It returns
	// [ErrPermission] if the file system refuses, or if the file does not belong to owner.
	SetPermissions(ctx context.Context, key string, owner uint32, change PermissionChange) error
}

// A FileStatus describes what a key of a directory origin leads to.
type FileStatus struct {
	Permissions
	IsLink       bool // the key is a real symbolic link, and the other fields describe its target
	IsModified   bool // the file has the inode number of the requested version, but another size or time
	HasHardLinks bool
}

// A RealLink is a symbolic link of the file system that holds a directory origin.
type RealLink struct {
	// Info describes the link as if it were a stored one. Its LinkTarget is relative, and empty unless the link leads
	// to something below the prefix for which it was requested.
	Info Info
	// IsOutwardDir is set if the link leads to a directory outside the origin.
	IsOutwardDir bool
}

// An Inspector tells what a directory origin has beyond the objects of a bucket. Its methods query the file system of
// this machine, and block for as long as that does. The key of a directory is empty or ends in a slash.
//
// If a method takes a version tag and the key leads to another file, it returns [ErrChanged]. It ignores a tag that
// did not come from the origin.
type Inspector interface {
	// Status returns the permissions of key.
	Status(key, version string) (FileStatus, error)
	// IsReachableByAll reports whether every user is known to be allowed to search dir and all directories above it.
	IsReachableByAll(dir string) bool
	// CheckAccess returns [ErrPermission] unless u can reach key by its absolute path, and has the wanted permissions.
	// A modified file counts as another.
	CheckAccess(u User, key, version string, want uint32) error
	// HasOtherNames reports whether a file has a second hard link, apart from the copies that Shardwell keeps in
	// prefix.
	HasOtherNames(prefix, key string) bool

	// LinkNames returns the names of the real links in dir. stamp changes with the directory's entries. If it equals
	// known, names is nil.
	LinkNames(dir, known string) (names map[string]bool, stamp string, err error)
	// Link describes a real link below prefix. It returns false if key is something else.
	Link(prefix, key string) (RealLink, bool)
}
