package fuse

import (
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
)

const (
	// minDirectFileBytes excludes files whose reads are too few to judge, or to matter.
	minDirectFileBytes = 8 << 20
	// A buffered reader counts as making large reads if its READ at offset 0 has at least largeRequestBytes. Readahead
	// enlarges a first read at most fourfold, and at most twofold if the read has 64 KiB or more.
	largeRequestBytes = 256 << 10
	// smallReadBytes is the mean read size below which a request per read costs more than the page cache.
	smallReadBytes = 64 << 10
	// judgedReads is the number of direct reads whose mean is taken. It allows for a header.
	judgedReads = 64
	// avoidTime is how long a file type stays buffered after direct I/O did not suit a reader. A program that mixes
	// large and small reads thus suffers at most one wrong prediction in this time.
	avoidTime = 10 * time.Minute
	// maxHabits bounds the memory of a directPolicy. Forgetting a habit costs one buffered file.
	maxHabits = 256
)

// A directPolicy predicts which opens of a mount gain from direct I/O. Direct I/O avoids the per-byte cost of the page
// cache, but needs a request for each read. The choice must be made before the first read. So a file is judged by how
// an earlier one of its type was read, or else by its format. The zero value is ready to use.
type directPolicy struct {
	streamsShards atomic.Bool // a program has read most of a shard, and none has seeked in one since

	mu     sync.Mutex
	habits map[string]habit // by typeOf
}

// A habit records how programs have read one type of file.
type habit struct {
	large      bool      // the latest buffered handle began with a large read
	avoidUntil time.Time // a direct handle had small reads or was mapped
}

// typeOf returns the extension of a name without digits, such as ".tfrecord--of-".
func typeOf(name string) string {
	const maxBytes = 16
	ext := strings.Map(func(r rune) rune {
		if unicode.IsDigit(r) {
			return -1
		}
		return r
	}, path.Ext(name))
	return strings.Clone(ext[:min(len(ext), maxBytes)])
}

// prefersDirect reports whether a file of the given type should use direct I/O. For a type that has not been read yet,
// it returns the value of streamed.
func (p *directPolicy) prefersDirect(fileType string, streamed bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	h, known := p.habits[fileType]
	if !known {
		return streamed
	}
	return h.large && !time.Now().Before(h.avoidUntil)
}

func (p *directPolicy) update(fileType string, change func(*habit)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	h, known := p.habits[fileType]
	if p.habits == nil || (!known && len(p.habits) == maxHabits) {
		p.habits = make(map[string]habit)
	}
	change(&h)
	p.habits[fileType] = h
}

// A readSizes reports the reads of one handle to a directPolicy.
type readSizes struct {
	policy   *directPolicy
	fileType string
	direct   bool

	mu           sync.Mutex
	reads, bytes int64 // of a direct handle: since the latest judgment
}

// observe records a READ request. It accepts a nil receiver.
func (s *readSizes) observe(in *gofuse.ReadIn) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reads++
	s.bytes += int64(in.Size)
	// Only read(2) on a direct handle names a lock owner. Other requests fill the page cache.
	uncached := in.ReadFlags&gofuse.READ_LOCKOWNER != 0
	switch {
	case !s.direct:
		// Other requests show only the kernel's readahead, which may continue that of another handle.
		if in.Offset == 0 {
			s.policy.update(s.fileType, func(h *habit) { h.large = in.Size >= largeRequestBytes })
		}
	case !uncached || s.reads == judgedReads:
		// Each new mapping of a direct handle would drop the pages of the others.
		if !uncached || s.bytes < judgedReads*smallReadBytes {
			s.policy.update(s.fileType, func(h *habit) { h.avoidUntil = time.Now().Add(avoidTime) })
		}
		s.reads = 0
		s.bytes = 0
	}
}
