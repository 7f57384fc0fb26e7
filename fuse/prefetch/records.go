package prefetch

import (
	"context"
	"slices"
	"time"
)

const (
	// With a working set of over sparseFactor times the cache, under a quarter of the reads could be hits. Rounding
	// the others up to blocks would fetch more than those hits save.
	sparseFactor = 4
	// minRecords is the number of reads of a file from which its working set is estimated, to within about 25%.
	minRecords = 16
	// maxRecordReads is how many consecutive reads still count as one record, such as a length and a payload.
	maxRecordReads = 4
	// Reads outside of whole chunks reduce the recorded waste by 1/retryShare of their size. A mount that has
	// returned to blocks thus tries chunks again, which adds at most that fraction to its traffic.
	retryShare = 8
	// A pass over a file has ended after passIdleTime without a read. Its first and last 1/passShare count as its
	// start and its end.
	passIdleTime = 10 * time.Second
	passShare    = 8
	// One in storeInterval records is stored although the cache is full, because only a store evicts the data of
	// a job that has ended.
	storeInterval = 1024
)

// A recordFile is a [File] that can fetch more or less than the blocks of a read. ReadExact and LoadChunk block.
type recordFile interface {
	// Has reports whether a range is cached on this node, or on its way.
	Has(off, n int64) bool
	// TransientBytes reports whether the cache is full. If so, it also returns how many bytes can arrive before newly
	// fetched data is evicted.
	TransientBytes() (bytes int64, full bool)
	// ReadExact fetches exactly the bytes [off, off+n) and passes them to send, without caching them. It reports
	// whether it has called send.
	ReadExact(ctx context.Context, off, n int64, send func([][]byte)) bool
	// LoadChunk fetches the whole chunk that contains off, and returns the number of bytes that were missing. It does
	// nothing if the byte at off is cached.
	LoadChunk(ctx context.Context, off int64) int64
}

// A unit is how much is fetched for a read that misses the cache.
type unit uint8

const (
	unitBlocks unit = iota
	unitExact
	unitChunk
)

// A recordHistory estimates the working set from the random reads of one file. For example, if a file of 64 MiB gets a
// tenth of the mount's reads, the working set is 640 MiB.
type recordHistory struct {
	reads      int64   // since start
	start      int64   // a value of typeHistory.records
	workingSet float64 // in bytes, according to the reads before start; 0 if unknown
	unread     int64   // bytes that were fetched in whole chunks and not read yet
	loaded     int64   // bytes that were fetched in whole chunks since the readers came to the file
	perOpen    int64   // bytes that were read through the latest descriptor
	pass       pass
}

// A pass describes the random reads of a file since it was last idle.
type pass struct {
	size, read int64 // in bytes
	lastRead   time.Time
}

// advance counts n bytes that were read from a file of size bytes.
func (p *pass) advance(size, n int64) {
	if time.Since(p.lastRead) > passIdleTime || p.read > 2*size { // the latter for a reader that never leaves
		*p = pass{size: size}
	}
	p.read += n
	p.lastRead = time.Now()
}

func (p *pass) isEnding() bool {
	body := p.size - 2*blockBytes // see isRecord
	return p.read >= body-body/passShare || time.Since(p.lastRead) > passIdleTime
}

// reserve reserves cache space for the file of p, and reports whether the file has a reservation. A full cache has only
// spaceBytes for new data. Every chunk of a shuffled file is needed until its pass ends, so files without a reservation
// would evict each other's chunks. Only a pass that has just started gets a new reservation, because later too much of
// each chunk has been read already. g.mu must be held.
func (g *Group) reserve(p *pass, recordBytes, spaceBytes int64) bool {
	g.reserved = slices.DeleteFunc(g.reserved, (*pass).isEnding)
	for _, other := range g.reserved {
		if other == p {
			return true
		}
		spaceBytes -= other.size
	}
	if p.size > spaceBytes || p.isEnding() || p.read > p.size/passShare+minRecords*recordBytes {
		return false
	}
	g.reserved = append(g.reserved, p)
	return true
}

// isRecord reports whether the latest read of s is a short one at a random place. The first and the last block
// of a file do not count, because they often hold an index that all readers need.
func (r *reading) isRecord(s *stream) bool {
	inBody := s.start >= blockBytes && s.next <= r.size-blockBytes && r.size > streamBytes
	short := s.run < streamBytes && s.reads <= maxRecordReads
	hasOwnPolicy := r.kind.hasLayout() || r.kind.isWeights()
	return r.mode == Auto && inBody && short && !hasOwnPolicy
}

// chooseUnit records a read of n bytes that has advanced s, and returns what to fetch if the read misses.
func (r *Reader) chooseUnit(s *stream, n int64) unit {
	g := r.group
	records, ok := r.file.(recordFile)
	if !ok || !g.sawLargeDataset.Load() || !r.isRecord(s) {
		return unitBlocks
	}
	hit := records.Has(s.next-n, n)
	s.missed = s.missed || !hit // the rest of a record is in the block that its first read has fetched
	var spaceBytes int64
	var full bool
	if !hit {
		spaceBytes, full = records.TransientBytes()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	all, file := r.recordHistories()
	capacity := g.capacityBytes()
	if all.datasetBytes <= capacity {
		return unitBlocks
	}
	maxWaste := g.maxChunkWaste()
	file.perOpen = r.total
	file.countRead(all, r.size, n, !s.missed, maxWaste)

	workingSet := file.estimate(all, r.size, s.reads == 1)
	// A file that gets twice its share of the reads is being read in full. Once a chunk of it was fetched, it keeps
	// that status, because its share drops while its worker waits for chunks.
	consumed := file.loaded > 0 || workingSet <= min(capacity, all.datasetBytes/2)
	wantsChunk := file.loaded < r.size && (all.chunkWaste < 0 || (consumed && all.chunkWaste < maxWaste))
	switch {
	case hit:
	case wantsChunk && (!full || g.reserve(&file.pass, n, spaceBytes)):
		return unitChunk
	case workingSet/sparseFactor > capacity, full && all.records%storeInterval != 0:
		return unitExact
	}
	return unitBlocks
}

// maxChunkWaste returns the bound of typeHistory.chunkWaste in bytes. g.mu must be held.
func (g *Group) maxChunkWaste() int64 { return min(g.capacityBytes(), g.Bytes) }

// countRead counts n bytes that were read from a file of size bytes. Only a hit is a use of a whole chunk.
func (h *recordHistory) countRead(all *typeHistory, size, n int64, hit bool, maxWaste int64) {
	h.pass.advance(size, n)
	used := min(n, h.unread)
	h.unread -= used
	if !hit {
		used = 0
	}
	// Reading counts twice, so that chunks continue for as long as half of their bytes are read.
	all.chunkWaste = max(all.chunkWaste-2*used, -maxWaste)
	if all.chunkWaste > 0 {
		all.chunkWaste = max(0, all.chunkWaste-(n-used)/retryShare)
	}
}

// countUnseenUse estimates the reads of a passthrough descriptor as those of the last descriptor without passthrough.
// Fetching whole chunks caches a shard early, so a loader that opens the shard for each sample reads most of it with
// passthrough.
func (r *Reader) countUnseenUse() {
	g := r.group
	if !g.sawLargeDataset.Load() || r.size <= streamBytes {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	all, file := r.recordHistories()
	file.countRead(all, r.size, file.perOpen, true, g.maxChunkWaste())
}

// recordHistories returns the histories of the file's type and of the file. Group.mu must be held.
func (r *Reader) recordHistories() (*typeHistory, *recordHistory) {
	return r.group.typeOf(r.name), &historyOf[objectHistory](r.group, r.name, time.Now()).records
}

// estimate counts a read of a file of size bytes if it begins a record, and returns the working set in bytes.
// That is the whole dataset until the file has had minRecords reads, and one for each of its chunks.
func (h *recordHistory) estimate(all *typeHistory, size int64, beginsRecord bool) int64 {
	if h.reads == 0 && h.workingSet == 0 {
		h.start = all.records
	}
	if beginsRecord {
		all.records++
		h.reads++
	}
	needed := max(minRecords, size/stepBytes)
	atLeast := float64(size) * float64(all.records-h.start) / float64(needed)
	switch {
	case atLeast > sparseFactor*float64(all.datasetBytes) && h.unread <= h.loaded/2:
		*h = recordHistory{pass: h.pass} // the readers had left the file, or are much slower than others
	case h.reads >= needed:
		h.reads = 0
		h.start = all.records
		h.workingSet = atLeast
	}
	if h.workingSet == 0 {
		return all.datasetBytes
	}
	return int64(min(max(h.workingSet, atLeast), float64(all.datasetBytes)))
}

// FetchRecord fetches the data for a random read if blocks are the wrong unit for it. p is the result of [Reader.Read]
// for that read, and selects the unit. For an exact range, FetchRecord tries to pass the data to send. For whole
// chunks, it only loads them into the cache. It returns true if it has called send. Otherwise the caller must read the
// file as usual. FetchRecord may block.
func (r *Reader) FetchRecord(ctx context.Context, p Progress, off, n int64, send func([][]byte)) bool {
	records, _ := r.file.(recordFile) // other files have no unit but blocks
	switch p.unit {
	case unitBlocks:
		return false
	case unitExact:
		return records.ReadExact(ctx, off, n, send)
	}
	fetched := records.LoadChunk(ctx, off) + records.LoadChunk(ctx, off+n-1)
	r.group.mu.Lock()
	defer r.group.mu.Unlock()
	all, file := r.recordHistories()
	all.chunkWaste += fetched
	file.unread += fetched
	file.loaded += fetched
	return false
}
