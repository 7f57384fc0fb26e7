package prefetch

const (
	// maxStreams is the number of concurrent streams tracked per descriptor.
	maxStreams = 16
	// skipBytes is the largest gap within a stream. Kernel readahead arrives out of order, and
	// readers skip headers and padding.
	skipBytes = 2 << 20
	// streamBytes is the run length that distinguishes streaming from reading a record. Files up to
	// this size are fetched in one request.
	streamBytes = 1 << 20
	// stepBytes is the default chunk size. Downloads advance in steps of it.
	stepBytes = 8 << 20
	// blockBytes is the default block size.
	blockBytes = 256 << 10
)

// A span is n bytes at offset off.
type span struct{ off, n int64 }

func (s span) end() int64 { return s.off + s.n }

// between returns the span [off, end), which is empty unless end is greater.
func between(off, end int64) span { return span{off: off, n: max(0, end-off)} }

// A detector finds sequential streams in the reads of one open file.
type detector struct {
	size        int64
	total       int64 // bytes read
	seeked      bool  // the reads are not one pass from offset 0
	sawStart    bool  // offset 0 was read
	sawBody     bool  // a read went beyond the header and the footer
	headerBytes int64 // see typeHistory.headerBytes
	clock       uint32
	streams     [maxStreams]stream
}

type stream struct {
	start    int64  // of the first read
	next     int64  // where the furthest read ended
	run      int64  // consecutive bytes read
	gaps     int64  // bytes skipped
	due      int64  // value of next at which to extend the lookahead
	ahead    int64  // end of the lookahead, on this node or at the owners
	recorded int64  // see typeHistory.recordUse
	began    uint32 // detector.clock at the first read
	used     uint32
	reads    uint32 // reads that advanced the stream
	waited   bool   // a read has waited for the origin
	missed   bool   // a read of this record was not cached; see chooseUnit
}

// fromStart reports whether s began at the start of the file. The first pages may have been read
// through another descriptor.
func (s *stream) fromStart() bool { return s.start <= skipBytes }

// footerBytes returns how many bytes at the end of the file count as its footer.
func (d *detector) footerBytes() int64 { return min(streamBytes, d.size/8) }

// isPastHeader reports whether s has gone from the start of the file into its body.
func (d *detector) isPastHeader(s *stream) bool { return s.fromStart() && s.run > d.headerBytes }

// mostlyRead reports whether the descriptor has read three quarters of the file.
func (d *detector) mostlyRead() bool { return d.total >= d.size-d.size/4 }

// read records a read and returns the stream that it advanced, or nil.
func (d *detector) read(off, n int64) *stream {
	if n <= 0 || off < 0 || off >= d.size {
		return nil
	}
	d.clock++
	// Requests are handled concurrently, so allow for reordering.
	d.sawStart = d.sawStart || off == 0
	d.seeked = d.seeked || off > d.total+skipBytes || (!d.sawStart && d.clock > 2)
	d.sawBody = d.sawBody || (off+n > d.headerBytes && off+n <= d.size-d.footerBytes())
	d.total += n
	d.sawBody = d.sawBody || d.total > d.headerBytes+d.footerBytes() || d.mostlyRead()
	s := d.find(off, n)
	s.used = d.clock
	if off+n <= s.next && s.reads > 0 {
		s.gaps = max(0, s.gaps-n)
		return nil // reordered or repeated
	}
	s.gaps += max(0, off-s.next)
	s.reads++
	s.run += min(n, off+n-s.next)
	s.next = min(off+n, d.size)
	return s
}

// find returns the stream that a read continues, or replaces the least recently used one. If a stream has caught up
// with another, the longer one continues.
func (d *detector) find(off, n int64) *stream {
	oldest := &d.streams[0]
	var longest *stream
	for i := range d.streams {
		s := &d.streams[i]
		if s.reads > 0 && s.continuedBy(off, n) && (longest == nil || s.run > longest.run) {
			longest = s
		}
		if s.used < oldest.used {
			oldest = s
		}
	}
	if longest != nil {
		return longest
	}
	*oldest = stream{start: off, next: off, began: d.clock}
	return oldest
}

// continuedBy reports whether a read belongs to s. Longer runs tolerate larger gaps, so that random
// reads are unlikely to form a stream.
func (s *stream) continuedBy(off, n int64) bool {
	ahead := min(skipBytes, max(64<<10, s.run))
	behind := min(skipBytes, s.run+n)
	return off >= s.next-behind && off <= s.next+ahead
}

// noteWait records a wait for the block at off, and reports whether it is the first of its stream. That stream
// extends its lookahead on its next read.
func (d *detector) noteWait(off int64) (first bool) {
	for i := range d.streams {
		if s := &d.streams[i]; s.reads > 0 && off > s.start-blockBytes && off < s.next {
			first = !s.waited
			s.waited = true
			s.due = 0
			return first
		}
	}
	return true
}
