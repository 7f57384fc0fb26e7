package slow

import (
	"cmp"
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/meter"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/transfer"
)

var modelGeometry = chunk.Geometry{ChunkBytes: 2 << 20, BlockBytes: 64 << 10}

// healthyRate is that of a modelMember's link, disk and downloads unless a test sets another.
const healthyRate = 300

// A modelMember works at constant rates, in blocks per second.
type modelMember struct {
	transfer.BlockStore
	link, disk   int64
	download     int64         // 0 if none is running
	downloadTime time.Duration // 0 if the download does not end
	laterBlocks  int64         // that are downloaded in addition after two rounds
	start        time.Time
}

func (m modelMember) blocksAt(rate int64) int64 {
	return rate * time.Since(m.start).Milliseconds() / 1000
}

func (m modelMember) OriginProgress() (bytes, responses int64, recentRate float64) {
	if m.download > 0 && time.Since(m.start) < cmp.Or(m.downloadTime, time.Hour) {
		responses = 1
	}
	blocks := m.blocksAt(m.download)
	if time.Since(m.start) > 2*roundTime {
		blocks += m.laterBlocks
	}
	return blocks * modelGeometry.BlockBytes, responses, healthyRate
}

func (m modelMember) DiskProgress() (opens, reads, writes meter.Reading) {
	rate := cmp.Or(m.disk, healthyRate)
	return opens, meter.Reading{Blocks: m.blocksAt(rate), Busy: time.Since(m.start), Slowest: float64(rate)}, writes
}

func (modelMember) HasWriteBacklog() bool { return false }

func (m modelMember) TestOrigin(ctx context.Context, req chunk.Request, blocks *atomic.Int64) error {
	for range req.Span.Count {
		if err := backoff.Sleep(ctx, time.Second/time.Duration(cmp.Or(m.download, healthyRate))); err != nil {
			return err
		}
		blocks.Add(1)
	}
	return nil
}

// A pipeListener accepts connections in memory until ctx is done.
type pipeListener struct {
	conns chan net.Conn
	ctx   context.Context
}

func (pipeListener) Addr() net.Addr { return new(net.TCPAddr) }
func (pipeListener) Close() error   { return nil }

func (l pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (l pipeListener) dial() (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case l.conns <- server:
		return client, nil
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// serve runs the member until the test ends.
func (m modelMember) serve(t *testing.T) pipeListener {
	m.start = time.Now()
	server := transfer.NewServer(transfer.ServerConfig{
		Geometry: modelGeometry, Blocks: m,
		MaxSentBytesPerSecond: cmp.Or(m.link, healthyRate) * modelGeometry.BlockBytes,
	}).HTTP()
	listener := pipeListener{make(chan net.Conn), t.Context()}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })
	return listener
}

type unstripedCluster struct{ Cluster }

func (unstripedCluster) IsStriped(chunk.Request) bool { return false }

// A trial is an examination that has the first reports of both members.
type trial struct {
	e                  *examination
	suspect, reference *watch
}

func newTrial(t *testing.T, suspect, reference modelMember) trial {
	listeners := map[string]pipeListener{"suspect:1": suspect.serve(t), "reference:1": reference.serve(t)}
	dial := func(_ context.Context, addr string) (net.Conn, error) { return listeners[addr].dial() }
	client := transfer.NewClient(transfer.ClientConfig{Self: "reader", Geometry: modelGeometry, Dial: dial})
	t.Cleanup(client.Close)
	d := NewDetector(Config{Geometry: modelGeometry, Cluster: unstripedCluster{}, Transfer: client, Table: new(Table)})
	e := &examination{
		d:         d,
		suspect:   transfer.Target{ID: "suspect", Addr: "suspect:1"},
		reference: transfer.Target{ID: "reference", Addr: "reference:1"},
	}
	obj := chunk.Object{Origin: "https://origin", Bucket: "b", Key: "k", ETag: "e", Size: 1 << 30}
	req := chunk.Request{Object: obj, ID: obj.ID(), Span: chunk.Span{Count: 32}}
	e.late.Store(d.Begin(Source{Member: e.suspect}, req))
	return trial{e, d.watch(t.Context(), e.suspect, reportTimeout), d.watch(t.Context(), e.reference, reportTimeout)}
}

func (tr trial) endRequest()       { tr.e.late.Load().End() }
func (tr trial) restartSuspect()   { tr.suspect.first.Uptime += time.Hour }
func (tr trial) restartReference() { tr.reference.first.Uptime += time.Hour }
func (tr trial) addSendBacklog()   { tr.suspect.first.Sending.Busy -= roundTime }

func (tr trial) slowDownOthers() {
	for _, id := range []string{"suspect", "reference"} {
		tr.e.d.paces.Observe(time.Now(), tr.e.late.Load().kind(), id, sample{Waited: time.Second})
	}
}

// waitForShortRequests records requests of one block, which consist mostly of the origin's latency.
func (tr trial) waitForShortRequests() {
	tr.e.d.paces.Observe(time.Now(), tr.e.late.Load().kind(), "reference", sample{Waited: 150 * time.Millisecond})
}

func (tr trial) replaceRequestSoon() {
	tr.endRequest()
	late := tr.e.late.Load()
	time.AfterFunc(CheckInterval, func() { tr.e.late.Store(tr.e.d.Begin(late.Source, late.req)) })
}

func (tr trial) excludeAsRelay() {
	relay := entry{Value: new(Exclusion), Expires: time.Now().Add(time.Hour)}
	relay.Key.member = "suspect"
	relay.Key.scope = Relaying
	tr.e.d.cfg.Table.inEffect.Store(&[]entry{relay})
}

// verdict returns the cause of the exclusion, or else how far the examination has come.
func (tr trial) verdict(ctx context.Context) string {
	found := tr.e.judgeReports(ctx, tr.suspect, []*watch{tr.reference})
	switch {
	case found != nil:
		return found.Cause
	case tr.e.undecided:
		return "undecided"
	case tr.e.tested:
		return "passed"
	}
	return "untested"
}

func TestJudgeReports(t *testing.T) {
	slowLink := modelMember{link: 2}
	narrowLink := modelMember{link: 50}
	downloading := modelMember{download: healthyRate / 2}
	for name, c := range map[string]struct {
		suspect, reference modelMember
		prepare            func(trial)
		want               string
	}{
		"unexplained wait":       {want: "passed"},
		"the wait has ended":     {prepare: trial.endRequest, want: "untested"},
		"wait for a download":    {suspect: downloading, want: "untested"},
		"send backlog":           {suspect: downloading, prepare: trial.addSendBacklog, want: "passed"},
		"known as a slow relay":  {suspect: downloading, prepare: trial.excludeAsRelay, want: "passed"},
		"slow link":              {suspect: slowLink, want: Link},
		"no longer an outlier":   {suspect: slowLink, prepare: trial.slowDownOthers, want: "untested"},
		"the suspect restarts":   {suspect: slowLink, prepare: trial.restartSuspect, want: "untested"},
		"the reference restarts": {suspect: slowLink, prepare: trial.restartReference, want: "untested"},
		"slow disk":              {suspect: modelMember{disk: 1}, prepare: trial.endRequest, want: Disk},
		"slow download":          {suspect: modelMember{download: 1}, want: Origin},
		"short requests":         {suspect: modelMember{download: 8}, prepare: trial.waitForShortRequests, want: "passed"},
		"the download ends":      {suspect: modelMember{download: 1, downloadTime: 2 * roundTime}, want: "passed"},
		"slow network":           {suspect: modelMember{download: 1}, reference: slowLink, want: "passed"},
		"full link":              {suspect: modelMember{download: 40}, reference: narrowLink, want: "undecided"},
		"the link fills up":      {suspect: modelMember{download: 1, laterBlocks: 35}, reference: narrowLink, want: "undecided"},
	} {
		synctest.Test(t, func(t *testing.T) {
			tr := newTrial(t, c.suspect, c.reference)
			if c.prepare != nil {
				c.prepare(tr)
			}
			if got := tr.verdict(t.Context()); got != c.want {
				t.Errorf("%s: got %q, want %q", name, got, c.want)
			}
		})
	}
}

// A relay also lags while other links are congested, which may have ended by the time of the tests.
func TestVerdictOnALaggingRelay(t *testing.T) {
	for name, c := range map[string]struct {
		suspect modelMember
		prepare func(trial)
		want    bool
	}{
		"nothing to forward":         {want: true},
		"the wait has ended":         {prepare: trial.endRequest},
		"between two requests":       {prepare: trial.replaceRequestSoon, want: true},
		"backlog on its own link":    {suspect: modelMember{link: 2}, prepare: trial.addSendBacklog, want: true},
		"backlog on a reader's link": {prepare: trial.addSendBacklog},
	} {
		synctest.Test(t, func(t *testing.T) {
			tr := newTrial(t, c.suspect, modelMember{disk: 10 * healthyRate})
			watched := tr.e.late.Load().progress()
			time.Sleep(roundTime)
			if c.prepare != nil {
				c.prepare(tr)
			}
			if found := tr.e.testRelay(t.Context(), tr.suspect, tr.reference, watched); (found != nil) != c.want {
				t.Errorf("%s: got the exclusion %v, want one: %v", name, found, c.want)
			}
		})
	}
}

// A relay that serves its other readers at full speed has little room for test data.
func TestRelayThatSendsToOthersCanSendMore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTrial(t, modelMember{link: 2}, modelMember{})
		tr.suspect.last.SentBytes -= healthyRate / 4 * modelGeometry.BlockBytes
		if !tr.e.canSendMore(t.Context(), tr.suspect, healthyRate/10, healthyRate) {
			t.Error("the blocks for other readers do not count")
		}
	})
}

func TestDownloadsThatKeepUpAreJudgedByTheirTotal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := newTrial(t, modelMember{download: healthyRate / 2}, modelMember{})
		tr.waitForShortRequests()
		time.Sleep(roundTime)
		tr.suspect.update(t.Context())
		tr.suspect.first.OriginResponses = 10
		tr.suspect.last.OriginResponses = 10
		if tr.e.findFastDownloader(t.Context(), tr.suspect, []*watch{tr.reference}) != nil {
			t.Error("ten downloads with a good total are worth a test")
		}
	})
}
