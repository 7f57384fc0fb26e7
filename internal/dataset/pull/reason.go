package pull

import (
	"errors"
	"strings"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore"
)

const maxDetailBytes = 300

// A Reason explains why data is missing.
type Reason string

// Reasons for missing data.
const (
	Forbidden   Reason = "forbidden"
	NotFound    Reason = "not-found"
	Changed     Reason = "changed" // overwritten or deleted during the job
	NoSpace     Reason = "no-space"
	DiskFailed  Reason = "disk-failed"
	Unavailable Reason = "origin-unavailable"
	NodeLost    Reason = "node-lost"
	NotCached   Reason = "not-cached"
	Other       Reason = "failed"
)

// ReasonFor classifies an error of the origin or the cache. It returns "" for nil.
func ReasonFor(err error) Reason {
	switch {
	case err == nil:
		return ""
	case errors.Is(err, objstore.ErrPermission), errors.Is(err, objstore.ErrCredentials):
		return Forbidden
	case errors.Is(err, objstore.ErrNotExist), errors.Is(err, objstore.ErrNoBucket):
		return NotFound
	case errors.Is(err, objstore.ErrChanged):
		return Changed
	case errors.Is(err, objstore.ErrUnavailable), errors.Is(err, objstore.ErrThrottled), errors.Is(err, errSkipped):
		return Unavailable
	case errors.Is(err, dataset.ErrDiskFailed):
		return DiskFailed
	case errors.Is(err, cache.ErrNoSpace):
		return NoSpace
	case errors.Is(err, errReassigned):
		return NotCached
	}
	return Other
}

// Permanent reports whether retrying the object is pointless.
func (r Reason) Permanent() bool {
	return r == Forbidden || r == NotFound || r == Changed
}

// DetailFor returns the text of err as one line of valid UTF-8, cut to about 300 bytes.
func DetailFor(err error) string {
	text := strings.ReplaceAll(err.Error(), "\n", "; ")
	return strings.ToValidUTF8(text[:min(len(text), maxDetailBytes)], "?")
}

func failure(item int, err error) Result {
	return Result{Item: item, Reason: ReasonFor(err), Detail: DetailFor(err)}
}
