package prefetch

import "github.com/shardwell/shardwell/fuse/prefetch/pace"

const (
	// lookBytes is how much of a file's start is read by a program that only wants the header. Python fills a buffer of
	// 1 MiB, and the kernel reads ahead of that.
	lookBytes = 2 << 20
	// A reader that stops within maxAbandonedBytes of a file's start counts as having wanted only the header. After a
	// longer read, a wasted request is a small part of the total.
	maxAbandonedBytes = 4 * stepBytes
	// firstEarlyFiles is the number of files with a new extension that get a lookahead from their first read.
	firstEarlyFiles = 4
	// Streams that follow a seek may leave firstSpareBytes unread, and half of what they read. That budget
	// grows to maxSpareBytes, which is the lookahead of a reader at 3 GB/s.
	firstSpareBytes = 64 << 20
	maxSpareBytes   = 1 << 30
)

// A seriesHistory describes the reads of the files of a series; see seriesOf. It never expires, so it does not
// matter how long a file takes.
type seriesHistory struct {
	*typeHistory
	meter   pace.Meter // of the latest reader, with which the next one starts
	carried int64      // bytes of the latest files, if they were all read in full
}

// A typeHistory bounds what lookaheads can waste, however many files there are. All series with one extension
// share it, because a dataset may have a directory for each file.
type typeHistory struct {
	abandoned      int   // number of the latest files that were closed near their start
	abandonedBytes int64 // read from the last of them
	earlyUsed      int   // see earlyLookahead; negative if many streams have run at once
	unread         int64 // fetched ahead of streams that follow a seek, less what recordUse has subtracted

	datasetBytes int64 // as of the latest wait; see download_dataset.go
	records      int64 // random reads since the dataset was found not to fit
	chunkWaste   int64 // bytes of the whole chunks fetched for those reads, less twice the bytes read from them
}

// An earlyLookahead is the state of a lookahead at the start of a file, where a stream and a look at the header cannot
// be told apart. Each stream that gets past the header allows an early lookahead in one more file. A data loader thus
// soon gets one in every file, and a program that scans headers gets none.
type earlyLookahead uint8

const (
	earlyUnneeded earlyLookahead = iota
	earlyGranted
	earlyRefused
	earlyPassed
)

// requestEarly decides whether a reader gets a lookahead within the header.
func (h *typeHistory) requestEarly() earlyLookahead {
	if h.earlyUsed >= firstEarlyFiles {
		return earlyRefused
	}
	h.earlyUsed++
	return earlyGranted
}

// passHeader records that a reader has gone on beyond the header, with or without a lookahead.
func (h *typeHistory) passHeader() { h.earlyUsed-- }

// wasteEarly records that a lookahead was wasted, and halves the number of files that may still get one.
func (h *typeHistory) wasteEarly() { h.earlyUsed = firstEarlyFiles - (firstEarlyFiles-h.earlyUsed)/2 }

// headerBytes returns how far a reader must get in a file of size bytes to show that it wants more than a header.
func (h *typeHistory) headerBytes(size int64) int64 {
	return min(max(lookBytes, 2*h.abandonedBytes), size-size/4)
}

// isSkimmed reports whether readers take only the start of each file. One such file is not enough, because
// some libraries check a file's format before they open it again.
func (h *typeHistory) isSkimmed() bool { return h.abandoned >= 2 }

// recordClose learns from a reader that has ended.
func (h *seriesHistory) recordClose(r *reading) {
	switch {
	case r.kind.hasLayout() && r.total < streamBytes:
		return // some libraries read the header through a descriptor of its own
	case r.mostlyRead() || r.total > maxAbandonedBytes:
		h.abandoned = 0
		h.abandonedBytes = 0
	case !r.seeked:
		h.abandoned++
		h.abandonedBytes = r.total
	}
	if (r.carried > 0 || r.broadcast) && !r.mostlyRead() {
		h.carried = 0
	}
}

// spareBytes returns how much a stream that follows a seek may add to its lookahead. Slices have a higher limit, so the
// result can be negative.
func (h *typeHistory) spareBytes() int64 { return firstSpareBytes - h.unread }

// addUnread changes h.unread by n bytes. It keeps the credit small enough to follow a change of workload.
func (h *typeHistory) addUnread(n int64) { h.unread = max(h.unread+n, firstSpareBytes-maxSpareBytes) }

// recordUse accounts for what a stream that follows a seek has read since the previous call.
func (h *typeHistory) recordUse(s *stream) {
	used := max(0, min(s.next, s.ahead)-s.recorded)
	beyondRecord := max(0, s.next-max(s.recorded, s.start+streamBytes))
	h.addUnread(-used - beyondRecord/2)
	s.recorded = s.next
}
