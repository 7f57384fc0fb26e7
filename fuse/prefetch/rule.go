package prefetch

import "time"

// A reader can wait for the origin on every miss, or its data can be downloaded in advance. Nobody
// knows how many misses are still to come, so this is the ski-rental problem (Karlin, Manasse, Rudolph
// and Sleator, "Competitive snoopy caching", 1988): wait until that has cost a fixed share of the
// download, and then download.
const (
	// gain is how many seconds of downloading one second of waiting pays for. The textbook value is 1,
	// which can double a reader's time. With 4, a reader loses a quarter of the download time.
	gain = 4
	// maxRoundBytes limits what one round trip pays for, so that a very fast link does not download a
	// huge object for a few hundred reads.
	maxRoundBytes = 256 << 20
	// maxAdvanceBytes is released when a download starts. Later bytes are released only when a wait ends,
	// and this keeps the link busy in between.
	maxAdvanceBytes = 1 << 30
	// minRounds exceeds the round trips of a program that reads the header, footer and index of an object.
	minRounds = 4
	// fileOverheadBytes prices the request for a file. A link that carries 1 GB/s completes about
	// 8,000 small requests per second.
	fileOverheadBytes = 128 << 10
)

// A wait is a period in which a read was blocked on the origin.
type wait struct {
	start, end  time.Time
	cause       cause
	firstInFile bool
}

// A cause tells which kind of fetching ahead could have avoided a wait.
type cause uint8

const (
	causeSeek     cause = iota // the first wait after a jump or an open
	causeShortRun              // a later wait, before the reads have become a stream
	causeRate                  // a stream has caught up with its lookahead
	causeFullLink
)

// An account sums the waits of all readers of an object or a directory tree. Concurrent
// waits count once. The zero value is empty.
type account struct {
	waited   time.Duration
	until    time.Time // end of the latest wait
	rounds   int64     // seeks that waited one after another
	roundEnd time.Time
}

// charge adds a wait and returns the time that it added.
func (a *account) charge(w wait) time.Duration {
	if w.cause == causeSeek && !w.start.Before(a.roundEnd) {
		a.rounds++
		a.roundEnd = w.end
	}
	added := max(0, min(w.end.Sub(w.start), w.end.Sub(a.until)))
	if added > 0 {
		a.waited += added
		a.until = w.end
	}
	return added
}

// worth returns the bytes that a time of waiting pays for at a bandwidth in bytes per second.
func worth(waited time.Duration, bandwidth float64) int64 {
	return int64(gain * waited.Seconds() * bandwidth)
}

// A purchase decides whether and how fast to download an object or a directory tree. The zero value
// has seen no waits.
//
// Nothing is spent until the credit covers the whole price. From then on each wait releases its
// worth, so a long download stops when the readers stop waiting.
type purchase struct {
	account
	credit    int64 // bytes that the waits have paid for
	open      bool
	allowance int64 // bytes released and not yet spent; negative after a large file
}

// record accounts for a wait.
func (p *purchase) record(w wait, bandwidth float64) {
	if !p.open && (w.cause == causeRate || w.cause == causeFullLink) {
		return // a download would not be faster
	}
	added := p.charge(w)
	if p.open {
		p.allowance += min(worth(added, bandwidth), maxRoundBytes)
	} else {
		p.credit = min(worth(p.waited, bandwidth), p.rounds*maxRoundBytes)
	}
}

// begin starts to release bytes.
func (p *purchase) begin() {
	p.open = true
	p.allowance = min(p.credit, maxAdvanceBytes)
}
