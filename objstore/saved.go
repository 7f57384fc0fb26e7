package objstore

import (
	"syscall"
	"time"
)

// Saved describes how a program has saved a file. An origin records what it can of that.
type Saved struct {
	// Opened is when the program opened the file to replace it, or zero. Two writers of one file use it to find out
	// which began later; see [Namespace.OpenedAt].
	Opened time.Time
	// Mode is the file's type and the permissions that the program has chosen, or 0.
	Mode uint32
	// Chosen holds the owner, group and exact mode of a new file, as far as they are set. Its lists are empty. A file
	// that replaces another keeps the permissions of that one instead.
	Chosen PermissionChange
	// FileTime is the [Info.FileTime] of a file whose time a program has set, or that has been renamed before its
	// upload. Otherwise it is 0.
	FileTime int64
	// KeepsKey marks an edited copy of the version that it replaces, whose KMS key it must get; see [KeepingKey].
	KeepsKey bool
}

// Withheld returns the permissions that mode denies to the group or to others, if it does not let them read.
func Withheld(mode uint32) uint32 {
	var classes uint32
	if mode&0o040 == 0 {
		classes |= 0o070
	}
	if mode&0o004 == 0 {
		classes |= 0o007
	}
	return classes &^ mode
}

// ModeWithout returns a [Saved.Mode] that only withholds the given permissions, or 0 if there are none.
func ModeWithout(withheld uint32) uint32 {
	if withheld == 0 {
		return 0
	}
	return syscall.S_IFREG | 0o666&^withheld
}

// OpenedText returns s.Opened in RFC 3339 format, or "" if it is zero.
func (s Saved) OpenedText() string {
	if s.Opened.IsZero() {
		return ""
	}
	return s.Opened.UTC().Format(time.RFC3339Nano)
}

// ParseTime decodes a time in RFC 3339 format. It returns the zero time for any other text.
func ParseTime(text string) time.Time {
	t, _ := time.Parse(time.RFC3339Nano, text)
	return t
}
