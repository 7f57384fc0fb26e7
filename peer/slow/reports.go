package slow

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/shardwell/shardwell/base/meter"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/transfer"
)

// A watch describes what a member has done between two of its reports. The times are from the member's own clock, so
// a late report does not distort the rates. Those are in blocks per second, and valid after a successful update.
type watch struct {
	d           *Detector
	member      transfer.Target
	timeout     time.Duration // that remains for all further reports
	first, last transfer.Report
	err         error
}

// watch requests the first report of a member. timeout limits the total wait for its reports.
func (d *Detector) watch(ctx context.Context, m transfer.Target, timeout time.Duration) *watch {
	w := &watch{d: d, member: m, timeout: timeout}
	w.update(ctx)
	w.first = w.last
	return w
}

// update requests another report. It returns false if the member has failed to report, or has restarted.
func (w *watch) update(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, w.timeout)
	defer cancel()
	start := time.Now()
	if w.err == nil {
		w.last, w.err = w.d.cfg.Transfer.Probe(ctx, w.member, chunk.Request{})
	}
	w.timeout -= time.Since(start)
	return w.err == nil && w.elapsed() > 0
}

func (w *watch) elapsed() time.Duration { return w.last.Uptime - w.first.Uptime }

// rate converts the growth of a counter of bytes. That advances by whole blocks, so one more may be under way.
func (w *watch) rate(bytes int64) float64 {
	return (float64(bytes)/float64(w.d.cfg.Geometry.BlockBytes) + 1) / w.elapsed().Seconds()
}

// sent includes test data.
func (w *watch) sent() float64 { return w.rate(w.last.SentBytes - w.first.SentBytes) }

// received includes downloads.
func (w *watch) received() float64 { return w.rate(w.last.ReceivedBytes - w.first.ReceivedBytes) }

func (w *watch) downloaded() float64 { return w.rate(w.last.OriginBytes - w.first.OriginBytes) }

// smallRequests returns the requests for small objects per second.
func (w *watch) smallRequests() float64 {
	return float64(w.last.SmallRequests-w.first.SmallRequests) / w.elapsed().Seconds()
}

// ratePerDownload returns the average rate of one origin response, or 0 unless both reports show one.
func (w *watch) ratePerDownload() float64 {
	responses := min(w.first.OriginResponses, w.last.OriginResponses)
	if responses == 0 {
		return 0
	}
	return w.downloaded() / float64(responses)
}

// leastRatePerDownload is like ratePerDownload without the unfinished block. If no response is under way, it describes
// the latest ones, and it is infinite if there were none.
func (w *watch) leastRatePerDownload() float64 {
	responses := max(w.first.OriginResponses, w.last.OriginResponses)
	if w.ratePerDownload() == 0 {
		return cmp.Or(w.last.RatePerDownload, math.Inf(1))
	}
	return (w.downloaded() - w.rate(0)) / float64(responses)
}

// hasSendBacklog reports whether blocks were ready to be sent for most of the time.
func (w *watch) hasSendBacklog() bool {
	return 2*since(w.first.Sending, w.last.Sending).Busy > w.elapsed()
}

func since(first, last meter.Reading) meter.Reading {
	return meter.Reading{Blocks: last.Blocks - first.Blocks, Busy: last.Busy - first.Busy}
}

// disks returns the larger of the disks' reads and writes, both in blocks and in time. Either can hold up the other.
func (w *watch) disks() (work meter.Reading, mostlyReads bool) {
	reads := w.diskReads()
	writes := since(w.first.DiskWrites, w.last.DiskWrites)
	work = meter.Reading{Blocks: max(reads.Blocks, writes.Blocks), Busy: max(reads.Busy, writes.Busy)}
	return work, reads.Busy > writes.Busy
}

func (w *watch) diskReads() meter.Reading {
	reads := since(w.first.DiskReads, w.last.DiskReads)
	if opens := since(w.first.DiskOpens, w.last.DiskOpens); opens.Blocks == 0 { // a disk that hangs gets no further
		reads.Busy = max(reads.Busy, opens.Busy)
	}
	return reads
}

// disksDelayReaders reports whether requests can have waited for the member's disks. Blocks are sent before they are
// written, so slow writes delay nobody until they pile up.
func (w *watch) disksDelayReaders() bool {
	return w.last.WriteBacklog || w.diskReads().Busy >= roundTime
}

// diskRate returns the rate of the member's disks while they were busy, or 0 if that was less than half a round.
func (w *watch) diskRate() float64 {
	work, _ := w.disks()
	if 2*work.Busy < roundTime {
		return 0
	}
	return float64(work.Blocks+1) / work.Busy.Seconds()
}

// isHeldUpByReads reports whether the member's disks can be what delays a node that is able to receive at linkRate.
func (w *watch) isHeldUpByReads(linkRate float64) bool {
	const saturatedShare = 0.8 // of the time
	work, mostlyReads := w.disks()
	rate := w.diskRate()
	if !mostlyReads || rate == 0 {
		return false
	}
	// Saturated disks need only be slower than the link, because a test beside other traffic understates linkRate.
	if work.Busy.Seconds() >= saturatedShare*w.elapsed().Seconds() {
		return linkRate > rate
	}
	return linkRate > suspectFactor*rate
}

// slowDisk returns the rates of the member's disks and of the reference's, if the former are slower by diskFactor.
// Otherwise it returns zeros. cached says that the late request needs no write.
func (w *watch) slowDisk(reference *watch, cached bool) (rate, usual float64) {
	usual = reference.last.DiskWrites.Average()
	if _, mostlyReads := w.disks(); (mostlyReads || cached) && reference.last.DiskReads.Blocks > 0 {
		usual = reference.last.DiskReads.Slowest // the page cache may have served the other periods
	}
	if current := reference.diskRate(); current > 0 {
		usual = min(usual, current)
	}
	rate = w.diskRate()
	if rate == 0 || usual < diskFactor*rate {
		return 0, 0
	}
	return rate, usual
}
