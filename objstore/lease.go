package objstore

import (
	"context"
	"crypto/sha256"
	"fmt"
	"path"
	"strings"
)

// TransientPrefix starts the names of the objects that a writable mount keeps beside a file while it uses that file.
// They do not count as entries of their directory: its removal or rename deletes them.
const TransientPrefix = TempPrefix + "use-"

// MaxLeaseBytes bounds a lease. It is enough for a lock of each of 10,000 nodes.
const MaxLeaseBytes = 4 << 20

// TransientKey returns the key of the transient object that serves a purpose for key. It lies in the same directory, so
// mounts of different prefixes agree on it, and the same policy applies to it.
func TransientKey(key, purpose string) string {
	dir, name := path.Split(strings.TrimSuffix(key, "/"))
	return fmt.Sprintf("%s%s%s-%.12x", dir, TransientPrefix, purpose, sha256.Sum256([]byte(name)))
}

// IsTransient reports whether key is a result of [TransientKey], or the marker of an arriving directory.
func IsTransient(key string) bool {
	_, name := path.Split(key)
	return strings.HasPrefix(name, TransientPrefix) || name == ArrivalName
}

// IsTransientFor reports whether key is a result of [TransientKey] for the given purpose.
func IsTransientFor(key, purpose string) bool {
	return strings.HasPrefix(path.Base(key), TransientPrefix+purpose+"-")
}

// Leases reads and writes the small objects with which mounts exclude each other. Unlike a [Register], it works on
// every origin, and is as atomic as that allows. A lease need not survive a power cut.
type Leases interface {
	// LoadLease returns the content and version of key, or [ErrNotExist].
	LoadLease(ctx context.Context, key string) (data []byte, version string, err error)
	// SwapLease is like [Register.Swap], but deletes key if data is empty. Some origins check the version of a deletion
	// in a separate request, so the caller must delete only a version that nobody else may replace.
	SwapLease(ctx context.Context, key string, data []byte, previous string) (version string, err error)
}

// A Claim identifies a call that must have one winner, so that a repetition can recognize the call's own success.
type Claim struct {
	ID       string // unique; letters and digits
	IsRepeat bool   // an earlier process may have made the call
}
