package prefetch

// Stream detection thresholds.
const (
	// skipBytes is the largest gap within a stream. Kernel readahead arrives out of order, and
	// readers skip headers and padding.
	skipBytes = 2 << 20
	// firstBytes is the initial window. Files up to this size are fetched in one request.
	firstBytes = 1 << 20
	// headBytes is the initial window for sequential formats.
	headBytes = 2 << 20
	// stepBytes is the default chunk size. Large windows advance in steps of it.
	stepBytes = 8 << 20
	// streamBytes is the run length that distinguishes streaming from reading a header.
	streamBytes = 1 << 20
	// probeBytes is the longest run that one buffered read and its kernel readahead produce.
	probeBytes = 3 << 20
	// startGrowth is the window, as a multiple of the bytes read, for a stream from the start of a
	// file. Such readers nearly always finish, and an object store needs dozens of parallel
	// requests.
	startGrowth = 256
)

const (
	// maxStreams is the number of concurrent streams tracked per descriptor.
	maxStreams = 8
	// maxRuns is the number of finished runs remembered.
	maxRuns = 8
	// minRuns finished runs identify a random reader.
	minRuns = 3
	// idleReads is the number of reads elsewhere after which a run counts as finished.
	idleReads = 8
)

// A span is n bytes at offset off.
type span struct {
	off, n int64
	// sequential marks the window of an established stream.
	sequential bool
}

func (s span) end() int64 { return s.off + s.n }

// A detector finds sequential streams in the reads of one open file.
type detector struct {
	size        int64
	kind        kind
	sniffed     bool     // kind was checked against the content
	consumed    bool     // see Progress.Consumed
	partialOnly bool     // never assume that the whole file will be read
	seeked      bool     // the reads are not one pass from offset 0
	sawStart    bool     // offset 0 was read
	total       int64    // bytes read
	selective   bool     // the format has an index, and the reader jumped into the middle of the file
	covered     coverage // bytes read or requested, if the format has an index
	clock       uint32
	streams     [maxStreams]stream
	runs        [maxRuns]int64 // ring of finished run lengths
	ended       int            // number of finished runs
}

type stream struct {
	next      int64 // where the furthest read of the stream ended
	run       int64 // consecutive bytes read
	requested int64 // value of next at the last request, or -1
	ahead     int64 // end of that range
	until     int64 // expected end of the run, or 0; see bound
	used      uint32
	reads     uint32 // reads that advanced the stream
	past      bool   // already recorded in runs
}

func newDetector(name string, size int64) detector {
	return detector{size: size, kind: kindOfName(name)}
}

// read records a read and returns up to limit following bytes to prefetch. Successive results
// overlap.
func (d *detector) read(off, n, limit int64) span {
	if n <= 0 || off < 0 || off >= d.size {
		return span{}
	}
	d.clock++
	// Requests are handled concurrently, so allow for reordering.
	d.sawStart = d.sawStart || off == 0
	d.seeked = d.seeked || off > d.total+skipBytes || !d.sawStart && d.clock > 2
	if d.kind.jumps() {
		d.selective = d.selective || off > d.total+skipBytes && off < d.size-skipBytes
		d.covered.add(off, off+n)
	}
	d.total += n
	s := d.find(off, n)
	s.used = d.clock
	if off+n <= s.next && s.reads > 0 {
		return span{} // reordered or repeated
	}
	d.bound(s)
	s.reads++
	s.run += min(n, off+n-s.next)
	s.next = min(off+n, d.size)
	d.consumed = d.consumed || !d.selective && s.run >= min(streamBytes, d.size)
	return d.request(s, limit)
}

// request returns a stream's window if it has moved enough to resubmit.
func (d *detector) request(s *stream, limit int64) span {
	window, whole := d.window(s)
	if d.selective && !d.kind.hasLayout() && s.reads > 1 && s.run >= streamBytes {
		window = d.selectiveWindow(s)
		whole = false
	}
	window = min(window, limit)
	if window <= 0 || s.next >= d.size {
		return span{}
	}
	end := s.next + window
	if window >= 2*stepBytes {
		// End on a chunk boundary, so that each chunk takes one request.
		end -= end % stepBytes
	}
	end = min(end, d.size)
	window = end - s.next
	due := s.requested < 0 || s.next-s.requested >= min(window/2, stepBytes) ||
		end-s.ahead >= min(max(1, window/4), stepBytes)
	if !due || window <= 0 {
		return span{}
	}
	s.requested, s.ahead = s.next, end
	if d.kind.jumps() {
		d.covered.add(s.next, end)
	}
	return span{off: s.next, n: window, sequential: whole}
}

// bound sets s.until if the reader has just returned to s from a short run further on. A zip reader
// does that to read the directory at the end of an archive.
func (d *detector) bound(s *stream) {
	if d.kind != kindZips || s.reads == 0 {
		return
	}
	for _, t := range &d.streams {
		if start := t.next - t.run; t.used == d.clock-1 && t.run <= probeBytes && start > s.next &&
			start-s.next <= startGrowth*s.run {
			s.until = start
		}
	}
}

// selectiveWindow returns the window of a reader that may stop anywhere. Beyond s.until, the bytes
// requested but not read are limited to a share of the bytes read, over all streams.
func (d *detector) selectiveWindow(s *stream) int64 {
	expected := max(0, s.until-s.next)
	if typical, steady := d.typical(); steady {
		expected = max(expected, min(typical-s.run, d.size-s.next))
	}
	d.covered.add(s.next, s.next+expected)
	unread := d.covered.bytes - d.total - expected
	return d.covered.reach(s.next, max(0, d.total/speculationShare-unread))
}

// window returns a stream's readahead size and whether the stream is established.
func (d *detector) window(s *stream) (bytes int64, whole bool) {
	if typical, steady := d.typical(); typical > 0 {
		switch {
		case s.run < typical && (steady || s.reads > 1):
			return typical - s.run, false // the rest of a typical run
		case s.run < max(2*typical, streamBytes):
			return 0, false // not yet longer than a typical run
		}
		return d.grown(s), s.run >= streamBytes
	}
	established := s.run >= streamBytes
	// One read is not a stream, unless it is a large one from the start of the file.
	if s.reads == 1 && (!established || s.next != s.run) {
		switch {
		case d.size <= firstBytes:
			return d.size - s.next, false // in one request
		case s.next == s.run && d.kind.inOrder(): // from the start of the file
			return headBytes, false
		}
		return 0, false
	}
	// The start of a file may already be in the page cache. For a format that is read selectively, that
	// means another descriptor read the header.
	fromStart := s.next-s.run <= skipBytes && (d.sawStart || !d.kind.jumps())
	switch {
	case d.partialOnly || d.selective:
	case d.kind == kindZips && s.run <= probeBytes: // the reader may be about to seek
	case established && (fromStart || d.kind.inOrder()):
		return startGrowth * s.run, true
	case d.kind.inOrder():
		return stepBytes, false
	}
	return d.grown(s), established
}

// grown returns the window of an ordinary stream.
func (d *detector) grown(s *stream) int64 {
	switch {
	case d.partialOnly:
		return s.run / speculationShare
	case d.kind.jumps() && s.run < stepBytes:
		return max(firstBytes/4, s.run)
	}
	return max(firstBytes, 2*s.run)
}

// find returns the stream that a read continues, or replaces the least recently used one.
func (d *detector) find(off, n int64) *stream {
	oldest := &d.streams[0]
	for i := range d.streams {
		s := &d.streams[i]
		if s.reads > 0 && s.continuedBy(off, n) {
			d.revive(s)
			return s
		}
		if s.used < oldest.used {
			oldest = s
		}
	}
	for i := range d.streams {
		if s := &d.streams[i]; s == oldest || d.clock-s.used > idleReads {
			d.end(s)
		}
	}
	*oldest = stream{next: off, requested: -1}
	return oldest
}

// end records a stream's run length.
func (d *detector) end(s *stream) {
	if s.reads == 0 || s.past {
		return
	}
	s.past = true
	d.runs[d.ended%maxRuns] = s.run
	d.ended++
}

// revive undoes end for a stream that has resumed.
func (d *detector) revive(s *stream) {
	if !s.past {
		return
	}
	s.past = false
	if d.ended > 0 && d.runs[(d.ended-1)%maxRuns] == s.run {
		d.ended--
	}
}

// typical returns a random reader's median run length, or 0 if unknown, and whether the lengths are
// consistent.
func (d *detector) typical() (bytes int64, steady bool) {
	known := min(d.ended, maxRuns)
	if known < minRuns {
		return 0, false
	}
	var sorted [maxRuns]int64
	for i := range known { // insertion sort
		at := i
		for ; at > 0 && sorted[at-1] > d.runs[i]; at-- {
			sorted[at] = sorted[at-1]
		}
		sorted[at] = d.runs[i]
	}
	middle := sorted[known/2]
	return middle, sorted[0] >= middle/2
}

// continuedBy reports whether a read belongs to s. If s has only one read, the new read must start
// near its end, which is unlikely for random reads.
func (s *stream) continuedBy(off, n int64) bool {
	ahead, behind := int64(skipBytes), int64(skipBytes)
	if s.reads < 2 {
		ahead = min(ahead, max(n, 64<<10))
		behind = 2 * n
	}
	// Longer runs tolerate larger gaps.
	ahead = min(ahead, max(64<<10, s.run))
	return off >= s.next-behind && off <= s.next+ahead
}
