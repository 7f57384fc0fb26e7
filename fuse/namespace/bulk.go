package namespace

import (
	"bytes"
	"hash/maphash"
	"strings"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// Listing a million samples every minute costs more than reading them without a cache. In ModeAuto, the bulk of
// such a dataset therefore stays valid for BulkTTL. A file is bulk if it is small, has a digit in its path, and
// belongs to a class with more than minBulkFiles known files. So are the directories that lead to such files.
const (
	// BulkTTL is the maximum age of the bulk entries in ModeAuto.
	BulkTTL = time.Hour
	// minBulkFiles is ten LIST pages. A smaller dataset is cheap to revalidate every minute.
	minBulkFiles = 10_000
	// bulkKernelTTL is how long the kernel may cache a bulk entry that is older than the normal TTL. It lets
	// ExpireBulk take effect without a notification for each name.
	bulkKernelTTL = time.Second
)

// A class groups the files that are likely to be samples of one dataset.
type class struct {
	depth     int
	extension uint64 // its hash
	numbered  bool   // the file's own name has a digit, unlike "latest" or "train.txt"
}

const digits = "0123456789"

var classSeed = maphash.MakeSeed()

// classOf returns the class of a record in d, or false if it cannot be bulk.
func (s *source) classOf(d *dirlog.Dir, v dirlog.View) (class, bool) {
	stem := v.Name
	var extension []byte
	dot := bytes.LastIndexByte(v.Name, '.')
	if dot >= 0 && len(bytes.Trim(v.Name[dot+1:], digits)) > 0 { // the zarr chunk "0.1.2" has no extension
		stem, extension = v.Name[:dot], v.Name[dot:]
	}
	c := class{
		depth:     strings.Count(d.Prefix, "/"),
		extension: maphash.Bytes(classSeed, extension),
		numbered:  bytes.ContainsAny(stem, digits),
	}
	hasDigit := c.numbered || strings.ContainsAny(d.Prefix[len(s.rootPrefix):], digits)
	return c, v.Kind == tree.File && v.Size <= objstore.SmallObjectBytes && hasDigit
}

// bulkState says which entries get BulkTTL.
type bulkState struct {
	classes atomic.Pointer[map[class]bool] // from the last census; nil if nothing is bulk
	files   atomic.Int64                   // in those classes
	since   atomic.Pointer[time.Time]      // entries that were verified earlier have the normal TTL
}

// expire applies the normal TTL to all entries until they are verified again.
func (b *bulkState) expire() { b.since.Store(new(time.Now().Add(-dirlog.TimeResolution))) }

// isFresh reports whether a bulk entry that was verified at the given time is still valid.
func (b *bulkState) isFresh(verified time.Time) bool {
	return remaining(verified, BulkTTL) > bulkKernelTTL && verified.After(*b.since.Load())
}

// ExpireBulk makes every change so far visible within the normal TTL, as on a new mount. It sends no request.
func (ns *Namespace) ExpireBulk() { ns.src.bulk.expire() }

// BulkFiles returns the number of known files to which BulkTTL applies.
func (ns *Namespace) BulkFiles() int64 { return ns.src.bulk.files.Load() }

// isBulk reports whether r is a bulk file, or a directory that leads to one.
func (s *source) isBulk(r ref) bool {
	classes := s.bulk.classes.Load()
	if classes == nil {
		return false
	}
	v := r.view()
	if v.Kind == tree.Dir {
		log := s.Store.Known(r.dir.NodeID(r.index))
		return log != nil && stateOf(log).hasBulk.Load()
	}
	c, ok := s.classOf(r.dir, v)
	return ok && (*classes)[c]
}

// hasFreshBulk reports whether d leads to bulk files, and its last listing is still valid for them.
func (s *source) hasFreshBulk(d *dirlog.Dir) bool {
	return stateOf(d).hasBulk.Load() && s.bulk.isFresh(d.Listed())
}
