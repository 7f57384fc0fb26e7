package warm

import (
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// minSeriesFiles is the evidence needed for a series. Two files could be a comparison of two
	// checkpoints.
	minSeriesFiles = 3
	// recentFiles exceeds the number of series that a data loader interleaves.
	recentFiles       = 64
	maxSeriesPerMount = 32

	digits = "0123456789"
)

// A series is the target of a background fill: all objects of Dataset or, if Numbered, those whose
// key is the dataset's prefix, a number and Suffix.
type series struct {
	Dataset  evict.Dataset
	Numbered bool
	Suffix   string
}

func (s series) matches(key string) bool {
	rest, ok := strings.CutPrefix(key, s.Dataset.Prefix)
	return ok && (!s.Numbered || rest != s.Suffix && strings.TrimLeft(rest, digits) == s.Suffix)
}

func (s series) listRequest() objstore.ListRequest {
	if !s.Numbered {
		return objstore.ListRequest{Prefix: s.Dataset.Prefix}
	}
	dir, _ := path.Split(s.Dataset.Prefix) // mounts have probably cached this listing
	return objstore.ListRequest{Prefix: dir, Delimiter: "/"}
}

// A SeriesFiller starts background fills for the shard series that one mount reads. A series is a
// set of files in one directory whose names differ in exactly one number, such as train-0001.tar
// and train-0002.tar. A SeriesFiller is safe for concurrent use.
type SeriesFiller struct {
	filler *filler
	bucket objstore.Bucket

	mu     sync.Mutex
	recent []string          // distinct keys, oldest first
	active map[series]func() // stop functions; nil after Close
}

// NewSeriesFiller returns a filler for a mount of bucket. The caller must close it.
func (s *Service) NewSeriesFiller(bucket objstore.Bucket) *SeriesFiller {
	return &SeriesFiller{filler: s.filler, bucket: bucket, active: make(map[series]func())}
}

// Observe records that the object with the given key is being read sequentially. It does no I/O.
func (f *SeriesFiller) Observe(key string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.active == nil || slices.Contains(f.recent, key) {
		return
	}
	siblings := make(map[series]int)
	for _, other := range f.recent {
		prefix := strings.TrimRight(commonPrefix(key, other), digits)
		s := series{
			evict.Dataset{Origin: f.bucket.Origin, Bucket: f.bucket.Name, Prefix: prefix},
			true,
			strings.TrimLeft(key[len(prefix):], digits),
		}
		if strings.Contains(s.Suffix, "/") || !s.matches(key) || !s.matches(other) {
			continue
		}
		siblings[s]++
		if siblings[s] == minSeriesFiles-1 && f.active[s] == nil && len(f.active) < maxSeriesPerMount {
			f.active[s] = f.filler.request(s)
		}
	}
	f.recent = append(f.recent[max(0, len(f.recent)+1-recentFiles):], key)
}

// Close stops the fills, unless other mounts want them.
func (f *SeriesFiller) Close() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, stop := range f.active {
		stop()
	}
	f.active = nil
}
