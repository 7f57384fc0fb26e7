package slow

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/hedge"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/transfer"
)

const (
	// A relay is excluded if it is slower by suspectFactor. Excluding an owner costs origin requests, so its
	// link or its downloads must be slower by ownerFactor, and its disks by diskFactor.
	ownerFactor = 2.5
	diskFactor  = 4
	// Its disks must also be slower than a link by linkOverDisk. Without spare CPU time, a healthy node stores only a
	// third to a quarter of what it could send, because it also receives, reads and sends each block.
	linkOverDisk = 5
	// A test of downloads costs origin requests too, so each must already be slower by downloadFactor.
	downloadFactor = 4
	// A reference that already uses busyLinkShare of its link may have too little room for test downloads.
	busyLinkShare = 0.25

	// roundTime is the length of one measurement. It outlasts a TCP retransmission.
	roundTime = 250 * time.Millisecond
	// A link must be slow in linkRounds, a disk in diskRounds and a relay in relayRounds, so that one burst or pause
	// excludes nobody. Downloads are tested only after downloadRounds. An examination waits up to maxRounds.
	linkRounds     = 2
	downloadRounds = 3
	diskRounds     = 3
	relayRounds    = 3
	maxRounds      = 8
	// A member's reports are late once they have taken reportTimeout in all. See mayReportLate for minBroadcastChunks.
	reportTimeout      = 2 * roundTime
	minBroadcastChunks = 8

	// Serving requestsPerBlock small requests counts as sending a block. Each takes about as much CPU time as a
	// block, but a member with a slow link can serve many too.
	requestsPerBlock = 4
	// Receiving uses the same processors as sending, and delays acknowledgments. Data from peers can explain that a
	// member sends up to maxReceivingFactor times less than it could. Downloads count in full, since they come before
	// the sending that readers wait for.
	maxReceivingFactor = 4

	// A test transfers at least minTestBlocks, so that it measures more than the latency.
	minTestBlocks = 4
	minTestRate   = minTestBlocks * float64(time.Second/roundTime)
	// Fewer than minOriginStreams responses cannot tell a slow path from chance.
	minOriginStreams = 5
	// maxLinkStreams is the number of connections that fills any link.
	maxLinkStreams = 16
)

// An examination finds out whether a member, the suspect, is the cause of late requests. A member also appears slow
// if this node, the origin or the whole cluster is slow, or if the member is merely in demand. So another member, the
// reference, must do the same work much faster than the suspect does it for all its readers together.
// docs/design/cluster.md shows the decision as a table.
//
// Rates are in blocks per second.
type examination struct {
	d                  *Detector
	suspect, reference transfer.Target
	attempt            int    // the number of recent examinations whose tests the suspect has passed
	lastReference      string // the reference of the previous test
	tested             bool   // test data has been requested
	undecided          bool   // the suspect still looks slow, but cannot be tested now

	late atomic.Pointer[Request] // a request to the suspect, which may have ended
}

// run returns the exclusion that the suspect deserves, or nil.
func (e *examination) run(ctx context.Context) *Exclusion {
	if late := e.late.Load(); late.isRelay() {
		e.reference, _ = e.d.cfg.Cluster.Lookup(late.Upstream) // the requests fail if it has left
		return e.judgeRelay(ctx)
	}
	return e.judgeOwner(ctx)
}

// judgeOwner judges the suspect by its reports, or by tests alone if those are late.
func (e *examination) judgeOwner(ctx context.Context) *Exclusion {
	var others []*watch
	for _, m := range e.d.references(e.suspect.ID, e.attempt) {
		if w := e.d.watch(ctx, m, reportTimeout); w.err == nil {
			others = append(others, w)
		}
	}
	if len(others) == 0 {
		return nil
	}
	if others[0].member.ID == e.lastReference { // it may have been too busy to beat the suspect
		others = slices.Concat(others[1:], others[:1])
	}
	e.reference = others[0].member
	if e.mayReportLate() {
		return e.judgeReports(ctx, e.d.watch(ctx, e.suspect, transfer.PeerTimeout), others)
	}
	suspect := e.d.watch(ctx, e.suspect, reportTimeout)
	found := e.judgeReports(ctx, suspect, others)
	if found == nil && errors.Is(suspect.err, context.DeadlineExceeded) {
		return e.judgeWithoutReports(ctx)
	}
	return found
}

// mayReportLate reports whether the suspect can be too busy to answer although it is healthy. Requests for small files
// queue for its processors, and a large file that it owns as a whole may be the subject of a broadcast.
func (e *examination) mayReportLate() bool {
	g := e.d.cfg.Geometry
	req := e.late.Load().req
	isLarge := g.Chunks(req.Object.Size) >= minBroadcastChunks
	return transfer.IsSmall(g, req.Object) || (isLarge && !e.d.cfg.Cluster.IsStriped(req))
}

// judgeWithoutReports excludes an owner that keeps failing even the smallest test of its link. One that sends nothing
// at all is left to the timeout, which takes it back as soon as it answers.
func (e *examination) judgeWithoutReports(ctx context.Context) *Exclusion {
	if !e.d.suspects.mayTest(0) {
		return nil
	}
	start := time.Now()
	var usual float64
	for range linkRounds + 1 {
		usual, _ = e.testReference(ctx, minTestRate)
		rate, timedOut := e.d.testLink(ctx, e.suspect, minTestRate)
		if !timedOut || usual < max(minTestRate, ownerFactor*rate) {
			return nil
		}
	}
	if e.d.cfg.Cluster.Idle(e.suspect.ID) > time.Since(start) {
		return nil
	}
	return e.exclusion(Link, AllReads, 1/time.Since(start).Seconds(), usual)
}

// judgeReports watches the suspect for a round. If that explains the delay, it tests the link, and then looks at the
// disks and the downloads. The link comes first, because a slow link also slows the downloads.
func (e *examination) judgeReports(ctx context.Context, suspect *watch, others []*watch) *Exclusion {
	reference := others[0]
	start := time.Now()
	if !e.staysLate(ctx, suspect, reference) {
		return nil
	}
	slowDisk, _ := suspect.slowDisk(reference, e.late.Load().isCached()) // its rate, or 0 if it is not slow
	fastDownloader := e.findFastDownloader(ctx, suspect, others)
	slowDownloads := fastDownloader != nil
	if !e.isWorthTesting(suspect, slowDisk > 0 || slowDownloads) {
		return nil
	}
	// The reference shows what a healthy member can do now. Ask it for enough data to judge both a link and a disk.
	usual, capacity := e.testReference(ctx, max(e.linkFactor()*e.linkLoad(suspect), linkOverDisk*slowDisk))
	if capacity < minTestRate { // this node is slow, or the whole cluster is
		return nil
	}
	if rate, slow := e.isLinkSlow(ctx, suspect, usual); slow {
		return e.exclusion(Link, AllReads, rate, usual)
	}
	if slowDisk > 0 {
		if found := e.judgeDisk(ctx, suspect, reference, capacity); found != nil {
			return found
		}
	}
	if !slowDownloads {
		return nil
	}
	// A full link may explain the slow downloads. But an owner of a striped file that was excluded a moment ago has
	// fallen behind in its broadcast, and keeps its link full while all others wait for it.
	req := e.late.Load().req
	holdsUpStripe := e.d.cfg.Cluster.IsStriped(req) &&
		e.d.cfg.Table.endedRecently(tableKey{member: e.suspect.ID, scope: ScopeOf(req)})
	isLinkFull := func() bool { return capacity < suspectFactor*suspect.received() && !holdsUpStripe }
	if isLinkFull() {
		e.undecided = true
		return nil
	}
	if backoff.Sleep(ctx, downloadRounds*roundTime-time.Since(start)) != nil || !suspect.update(ctx) {
		return nil
	}
	if suspect.last.OriginResponses == 0 { // the slow downloads have ended
		return nil
	}
	if isLinkFull() { // the downloads were only starting in the first round
		e.undecided = true
		return nil
	}
	return e.judgeDownloads(ctx, suspect, fastDownloader, capacity)
}

// staysLate waits for a round, and reports whether both members have reported on it and the request is still late.
func (e *examination) staysLate(ctx context.Context, suspect, reference *watch) bool {
	if suspect.err != nil || backoff.Sleep(ctx, roundTime) != nil {
		return false
	}
	return suspect.update(ctx) && reference.update(ctx) && e.late.Load().isOutlier()
}

// isWorthTesting reports whether there is enough evidence for a test, whose data competes with that of readers.
// reportsSlowness says that the suspect's own reports show slow disks or downloads.
func (e *examination) isWorthTesting(suspect *watch, reportsSlowness bool) bool {
	unexplained := !e.late.Load().ended.Load() && suspect.ratePerDownload() == 0 // no download accounts for the wait
	switch {
	case reportsSlowness || e.isSlowRelay():
		return e.d.suspects.mayTest(0)
	case suspect.hasSendBacklog() || unexplained:
		// Only the link is in doubt. No verdict on it is possible unless the test can far exceed its present load.
		return e.d.suspects.mayTest(e.linkFactor() * e.linkLoad(suspect))
	}
	return false
}

// isSlowRelay reports whether the suspect has already been found slow in a broadcast. That leaves little room for test
// data, but is a test itself, so this node's real traffic then counts as well.
func (e *examination) isSlowRelay() bool {
	return e.d.cfg.Table.Find(e.suspect.ID, Relaying) != nil
}

// linkFactor returns how many times as fast as the suspect the reference must send. Every reader of a striped file
// waits for the slowest owner, so less suffices there if the suspect is already a slow relay.
func (e *examination) linkFactor() float64 {
	if e.isSlowRelay() && e.d.cfg.Cluster.IsStriped(e.late.Load().req) {
		return suspectFactor
	}
	return ownerFactor
}

// linkLoad returns the rate of sending that is equivalent to all the suspect's traffic.
func (e *examination) linkLoad(suspect *watch) float64 {
	if e.isSlowRelay() {
		return max(suspect.sent(), suspect.received())
	}
	blocks := min(suspect.sent()+suspect.received(), maxReceivingFactor*suspect.sent())
	return max(blocks, suspect.sent()+suspect.downloaded(), suspect.smallRequests()/requestsPerBlock)
}

// isLinkSlow reports whether the suspect sends much less than usual although it is asked for more, and its rate. The
// reference is tested again between the rounds, because the whole network may have just slowed down.
func (e *examination) isLinkSlow(ctx context.Context, suspect *watch, usual float64) (rate float64, slow bool) {
	for round := range linkRounds {
		wanted := e.linkFactor() * e.linkLoad(suspect)
		if round > 0 {
			usual, _ = e.testReference(ctx, wanted)
		}
		if usual < max(wanted, minTestRate) {
			return 0, false
		}
		tested, timedOut := e.d.testLink(ctx, e.suspect, wanted)
		if !timedOut || !suspect.update(ctx) || usual < e.linkFactor()*max(tested, e.linkLoad(suspect)) {
			return 0, false
		}
		rate = max(tested, suspect.sent())
	}
	return rate, true
}

// judgeDisk excludes an owner whose disks remain much slower than both the reference's disks and linkRate until they
// have been busy for diskRounds, and have begun to delay readers.
func (e *examination) judgeDisk(ctx context.Context, suspect, reference *watch, linkRate float64) *Exclusion {
	for range maxRounds {
		_ = backoff.Sleep(ctx, roundTime) // the updates then fail
		if !suspect.update(ctx) || !reference.update(ctx) {
			return nil
		}
		if work, _ := suspect.disks(); work.Busy < diskRounds*roundTime {
			continue
		}
		rate, usual := suspect.slowDisk(reference, e.late.Load().isCached())
		if rate == 0 || linkRate < linkOverDisk*rate {
			return nil
		}
		if suspect.disksDelayReaders() {
			return e.exclusion(Disk, AllReads, rate, min(usual, linkRate))
		}
	}
	return nil
}

// findFastDownloader returns a reference with which to compare the suspect's downloads, or nil if they are not worth a
// test. The suspect's average download must be slower by downloadFactor than the current or latest downloads of most
// references.
func (e *examination) findFastDownloader(ctx context.Context, suspect *watch, references []*watch) *watch {
	late := e.late.Load()
	own := suspect.ratePerDownload()
	usual := late.compare().Usual
	if own == 0 || late.isCached() || late.isLookup() {
		return nil
	}
	// Only finished blocks count here, because the allowance for an unfinished one can double a very low rate.
	finishedShare := 1 - suspect.rate(0)/suspect.downloaded()
	// Even a slow download can keep up with short requests to other owners, which mostly wait for the origin's latency.
	keepsUp := own*finishedShare*usual.Seconds() > 1
	fast := slices.Clone(references)
	if keepsUp || usual == 0 {
		// This node's own requests prove nothing, so the reports must be clearer: all of the suspect's downloads count
		// as one, and a reference must have downloaded something.
		own = suspect.downloaded()
		fast = slices.DeleteFunc(fast, func(w *watch) bool { return w.last.RatePerDownload == 0 })
	}
	fast = slices.DeleteFunc(fast, func(w *watch) bool {
		return !w.update(ctx) || w.leastRatePerDownload() < downloadFactor*own
	})
	if 2*len(fast) <= len(references) {
		return nil
	}
	return fast[0]
}

// judgeDownloads has the suspect and the reference make the same new downloads at the same time, so that a limit of the
// origin affects both alike. An origin also limits each response, so it takes many to exceed the suspect's total.
func (e *examination) judgeDownloads(ctx context.Context, suspect, reference *watch, linkRate float64) *Exclusion {
	const margin = 1.25 // for the origin's latency, and for a few slow responses
	blocks := max(minTestBlocks, margin*ownerFactor*suspect.downloaded()*transfer.OriginTestTime.Seconds())
	g := e.d.cfg.Geometry
	req := e.late.Load().req
	req.Span = g.ChunkSpan(req.Object.Size, g.ChunkOf(req.Span.First))
	req.Span.Count = min(req.Span.Count, uint32(math.Ceil(blocks/minOriginStreams)))
	streams := int(math.Ceil(blocks / float64(req.Span.Count)))
	streams = min(max(streams, minOriginStreams), transfer.MaxOriginTestStreams)

	role := transfer.Suspect
	if e.d.cfg.Cluster.IsStriped(req) && reference.received() > busyLinkShare*linkRate {
		role = transfer.StripeSuspect
	}
	var own float64
	var ownErr error
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		own, ownErr = e.d.cfg.Transfer.TestOrigin(ctx, e.suspect, req, streams, role)
	}()
	select {
	case <-ended: // the suspect has refused the test, or has passed it
		return nil
	case <-time.After(hedge.MinDelay):
	}
	usual, err := e.d.cfg.Transfer.TestOrigin(ctx, reference.member, req, streams, transfer.Reference)
	<-ended
	arrived := own * transfer.OriginTestTime.Seconds() / float64(req.Span.Count)
	if err != nil || ownErr != nil || mayBeChance(streams, arrived) || !suspect.update(ctx) {
		return nil
	}
	rate := max(own, suspect.downloaded())
	if usual < ownerFactor*rate {
		return nil
	}
	return e.exclusion(Origin, ScopeOf(req), rate, usual)
}

// mayBeChance reports whether the origin's occasional slow responses can explain a test of streams downloads. arrived
// is the data that has arrived in time, as a number of downloads.
func mayBeChance(streams int, arrived float64) bool {
	// Three slow downloads are tolerated. If 5% of all responses are slow, one test of five downloads in 900 has that
	// many, and a large cluster runs many tests. The extra 0.2 allows for a test that ends late and understates the
	// rate.
	const slowByChance = 3.2
	missing := float64(streams) - arrived
	return missing <= max(arrived, slowByChance)
}

// judgeRelay tests a relay if it keeps lagging behind the member before it.
func (e *examination) judgeRelay(ctx context.Context) *Exclusion {
	suspect := e.d.watch(ctx, e.suspect, transfer.PeerTimeout)
	reference := e.d.watch(ctx, e.reference, transfer.PeerTimeout)
	var watched progress
	for round, lagging := 0, 0; lagging < relayRounds; round++ {
		late := e.late.Load()
		if lagging == 0 || late != watched.request {
			watched = late.progress()
		}
		upstream, err := e.d.cfg.Transfer.Probe(ctx, e.reference, late.req)
		if err != nil || backoff.Sleep(ctx, roundTime) != nil || !late.isOutlier() || round == maxRounds {
			return nil
		}
		if late.trails(upstream.CachedBlocks) {
			lagging++
		}
	}
	return e.testRelay(ctx, suspect, reference, watched)
}

// testRelay excludes a lagging relay if it moves much less than this node can receive.
func (e *examination) testRelay(ctx context.Context, suspect, reference *watch, watched progress) *Exclusion {
	if !suspect.update(ctx) || !reference.update(ctx) {
		return nil
	}
	rate := max(suspect.sent(), suspect.received())
	if suspect.hasSendBacklog() { // a full downlink delays acknowledgments, but explains only a part of that
		rate = min(rate, suspectFactor*suspect.sent())
	}
	if !e.d.suspects.mayTest(suspectFactor * rate) {
		return nil
	}
	// A block counts when it is complete. On a slow link, parallel responses complete their blocks together, so one
	// test can show twice the link's rate.
	var capacity float64
	for range linkRounds {
		tested, total := e.testReference(ctx, suspectFactor*rate)
		// A broadcast leaves little room for test data, so real traffic counts too. But unless other relays deliver
		// it much faster than the suspect, it may only show that this node's own link is full.
		capacity = tested
		if watched.isOvertaken() {
			capacity = total
		}
		if capacity < max(minTestRate, suspectFactor*rate) {
			return nil
		}
	}
	// Blocks count as cached upstream even while they wait to be read from a slow disk.
	if reference.isHeldUpByReads(capacity) {
		return nil
	}
	// The tests show that the links have room now. They may have been full while the suspect was watched.
	if !e.isAwaited(ctx) || (suspect.hasSendBacklog() && e.canSendMore(ctx, suspect, rate, capacity)) {
		return nil
	}
	return e.exclusion(Relay, Relaying, rate, capacity)
}

// isAwaited reports whether this node still waits for the suspect.
func (e *examination) isAwaited(ctx context.Context) bool {
	if e.late.Load().ended.Load() {
		_ = backoff.Sleep(ctx, CheckInterval) // any other late request becomes e.late within this time
	}
	return !e.late.Load().ended.Load()
}

// canSendMore tests the suspect's link. It reports whether the test data exceeds rate, or the suspect has sent at over
// half of linkRate since its last report. Its blocks have then waited for the links of their readers.
func (e *examination) canSendMore(ctx context.Context, suspect *watch, rate, linkRate float64) bool {
	if tested, _ := e.d.testLink(ctx, e.suspect, suspectFactor*rate); tested > rate {
		return true
	}
	recent := *suspect
	recent.first = suspect.last
	if !recent.update(ctx) { // the test may have delayed the report, which happens on a very slow link
		return false
	}
	finished := recent.sent() - recent.rate(0)
	return suspectFactor*finished > linkRate
}

func (e *examination) exclusion(cause string, scope Scope, rate, usual float64) *Exclusion {
	return &Exclusion{Member: e.suspect.ID, Scope: string(scope), Cause: cause, Factor: usual / rate}
}

// testReference returns the rate of test data from the reference, and the total rate at which this node has received
// blocks meanwhile.
func (e *examination) testReference(ctx context.Context, wanted float64) (rate, total float64) {
	e.tested = true
	received := &e.d.cfg.Transfer.Stats().ReceivedBlocks
	before := received.Load()
	start := time.Now()
	rate, _ = e.d.testLink(ctx, e.reference, wanted)
	total = rate + float64(received.Load()-before)/max(time.Microsecond, time.Since(start)).Seconds()
	e.d.suspects.noteLinkRate(total)
	if e.isSlowRelay() {
		return total, total
	}
	return rate, total
}

// testLink requests as many generated blocks as arrive in roundTime at the wanted rate. It returns their rate, and
// whether roundTime was too short for them.
func (d *Detector) testLink(ctx context.Context, m transfer.Target, wanted float64) (rate float64, timedOut bool) {
	start := time.Now()
	ctx, cancel := context.WithTimeout(ctx, roundTime)
	defer cancel()
	g := d.cfg.Geometry
	var left, arrived atomic.Int64
	left.Store(max(minTestBlocks, int64(wanted*roundTime.Seconds())+1) * g.BlockBytes)
	count := func(chunk.Block) error {
		arrived.Add(1)
		return nil
	}
	var streams sync.WaitGroup
	for range maxLinkStreams {
		streams.Go(func() {
			for {
				size := min(g.ChunkBytes, left.Add(-g.ChunkBytes)+g.ChunkBytes)
				if size <= 0 || d.cfg.Transfer.FetchGenerated(ctx, m, size, count) != nil {
					return // a failure shows in the rate
				}
			}
		})
	}
	streams.Wait()
	return float64(arrived.Load()) / max(time.Microsecond, time.Since(start)).Seconds(), ctx.Err() != nil
}
