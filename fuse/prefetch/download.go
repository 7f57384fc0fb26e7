package prefetch

import "time"

// A reader can wait for the origin on every miss, or its data can be downloaded in advance. Nobody
// knows how many misses are still to come, so this is the ski-rental problem (Karlin, Manasse, Rudolph
// and Sleator, "Competitive snoopy caching", 1988): wait until that has cost a fixed share of the
// download, and then download.
const (
	// A download starts once readers have waited for 1/gain of its duration. The textbook value is 1,
	// which can double a reader's time. With 4, a reader loses a quarter of the download time.
	gain = 4
	// maxRoundBytes limits the budget that one round trip adds, so that a very fast link does not download a
	// huge object for a few hundred reads.
	maxRoundBytes = 256 << 20
	// maxAdvanceBytes is how much a download may fetch as soon as it starts. It may fetch more only when a reader's
	// wait ends, so this advance keeps the link busy between waits.
	maxAdvanceBytes = 1 << 30
	// minRounds exceeds the round trips of a program that reads the header, footer and index of an object.
	minRounds = 4
	// fileOverheadBytes is the cost of the request for a file. A link that carries 1 GB/s completes about
	// 8,000 small requests per second.
	fileOverheadBytes = 128 << 10
)

// A wait is a period in which a read was blocked on the origin.
type wait struct {
	start, end  time.Time
	afterSeek   bool // the first wait after a jump or an open
	fullLink    bool
	firstInFile bool
	planned     bool // the file is in a plan
}

// budgetFor returns how many bytes may be downloaded after a time of waiting, at a bandwidth in bytes per second.
func budgetFor(waited time.Duration, bandwidth float64) int64 {
	return int64(gain * waited.Seconds() * bandwidth)
}

// A download decides whether and how fast to fetch a whole object or directory tree. The zero value has seen no waits.
//
// The download starts when its budget covers its whole cost. From then on each wait allows some more bytes, so a
// long download stops when the readers stop waiting.
type download struct {
	waited   time.Duration // by all readers; concurrent waits count once
	until    time.Time     // end of the latest wait
	rounds   int64         // seeks that waited one after another
	roundEnd time.Time

	started bool
	budget  int64 // bytes that may be fetched; negative after a large file
}

// record adds a wait to the budget.
func (d *download) record(w wait, bandwidth float64) {
	if !d.started && w.fullLink {
		return // a download would not be faster
	}
	if w.afterSeek && !w.start.Before(d.roundEnd) {
		d.rounds++
		d.roundEnd = w.end
	}
	added := max(0, min(w.end.Sub(w.start), w.end.Sub(d.until)))
	if added > 0 {
		d.waited += added
		d.until = w.end
	}
	if d.started {
		d.budget += min(budgetFor(added, bandwidth), maxRoundBytes)
	} else {
		d.budget = min(budgetFor(d.waited, bandwidth), d.rounds*maxRoundBytes)
	}
}

func (d *download) start() {
	d.started = true
	d.budget = min(d.budget, maxAdvanceBytes)
}
