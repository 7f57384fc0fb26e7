package notice

import (
	"context"
	"errors"
	"path"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/shardwell/shardwell/objstore"
)

const (
	// maxNames is how many names of a directory a node announces one by one in namesPeriod. Further changes there are
	// announced as changes of all similar names, so that a job that writes millions does not flood the log.
	maxNames    = 32
	namesPeriod = time.Minute
	// nameGroups is the number of groups of similar names in a directory.
	nameGroups = 256
	// maxBusyDirs bounds the directories for which a node counts names.
	maxBusyDirs = 4096
)

var errNoHolder = errors.New("no member that holds the changes responds")

// A subject is what a change concerns. With a bucket and a key, it gives the hash under which the change is logged.
// Names never leave the node that changed them.
type subject uint64

const (
	oneName  subject = iota // a file, or whether a directory exists
	listing                 // of a directory
	similar                 // the names of a directory that are in one group
	allBelow                // everything in and below a directory
)

func (b Bucket) hash(s subject, dir, name string) uint64 {
	var d xxhash.Digest
	d.ResetWithSeed(uint64(b.key) + uint64(s))
	_, _ = d.WriteString(dir) // never fails
	_, _ = d.WriteString(name)
	return d.Sum64()
}

// groupOf groups names by their first byte and extension, which tend to differ between a job's input and its output.
func groupOf(name string) string {
	hash := xxhash.Sum64String(path.Ext(name))
	if name != "" {
		hash += uint64(name[0])
	}
	return strconv.FormatUint(hash%nameGroups, 10)
}

func (b Bucket) feed() *feed { return b.service.feeds[uint64(b.key)%feedCount] }

// recentNames holds the names that this node has announced in one directory since a time.
type recentNames struct {
	since  time.Time
	hashes map[uint64]bool
}

// busyDirs counts the names that this node announces. It is safe for concurrent use.
type busyDirs struct {
	mu   sync.Mutex
	dirs simplelru.LRUCache[uint64, *recentNames]
}

// admit reports whether a name may be announced by itself.
func (b *busyDirs) admit(dir, name uint64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	recent, ok := b.dirs.Get(dir)
	if !ok || time.Since(recent.since) > namesPeriod {
		recent = &recentNames{time.Now(), make(map[uint64]bool)}
		b.dirs.Add(dir, recent)
	}
	if len(recent.hashes) < maxNames {
		recent.hashes[name] = true
	}
	return recent.hashes[name]
}

// Announce tells the read-only mounts of the cluster that key may have been created, changed or removed. A key that
// ends in a slash stands for a directory with all that is below it. Announce does not block.
func (b Bucket) Announce(key string) {
	dir, name := path.Split(strings.TrimSuffix(key, "/"))
	hashes := []uint64{b.hash(oneName, dir, name), b.hash(listing, dir, "")}
	if !b.service.busy.admit(hashes[1], hashes[0]) {
		hashes[0] = b.hash(similar, dir, groupOf(name))
	}
	if strings.HasSuffix(key, "/") {
		hashes = append(hashes, b.hash(allBelow, key, ""))
	}
	b.feed().announce(hashes)
}

// Announcer returns [Bucket.Announce] for a mount of prefix. The first object that a mount stores can create the
// directories above it, so the first call announces those too.
func (b Bucket) Announcer(prefix string) func(key string) {
	var once sync.Once
	return func(key string) {
		b.Announce(key)
		once.Do(func() {
			for end := range prefix {
				if prefix[end] == '/' {
					b.Announce(prefix[:end])
				}
			}
		})
	}
}

// Changes implements namespace.Notices for the read-only mounts of one bucket. It is safe for concurrent use.
type Changes struct{ bucket Bucket }

// Changes returns the changes that writable mounts announce for b.
func (s *Service) Changes(b objstore.Bucket) Changes { return Changes{s.Bucket(b)} }

// IsCurrent reports whether Changed may be used without a call of Update.
func (c Changes) IsCurrent() bool { return c.bucket.feed().isCurrent() }

// Update waits for the latest changes, unless the members that hold them do not respond.
func (c Changes) Update(ctx context.Context) {
	if f := c.bucket.feed(); !f.isCurrent() {
		f.await(ctx, maxLag, true)
	}
}

// Changed returns when a name in the directory dir last changed, or the directory's listing if name is empty. It
// returns the zero time if it knows of no change.
func (c Changes) Changed(dir, name string) time.Time {
	b := c.bucket
	log := b.feed().log
	if !log.isUsed.Load() {
		return time.Time{}
	}
	hashes := make([]uint64, 0, 16)
	if name == "" {
		hashes = append(hashes, b.hash(listing, dir, ""))
	} else {
		hashes = append(hashes, b.hash(oneName, dir, name), b.hash(similar, dir, groupOf(name)))
	}
	for end := range len(dir) {
		if dir[end] == '/' {
			hashes = append(hashes, b.hash(allBelow, dir[:end+1], ""))
		}
	}
	return log.changed(hashes)
}
