package transfer

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/meter"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// generatedOrigin is the origin of objects that a server makes up. No real origin has this form.
const generatedOrigin = "generated"

// FetchGenerated requests size bytes of test data, which the member generates in memory. size must not exceed one
// chunk. The request uses the same connections, framing, checksums and rate limit as [Client.Fetch], and fails in the
// same ways.
func (c *Client) FetchGenerated(ctx context.Context, to Target, size int64, deliver chunk.Deliver) error {
	return c.Fetch(ctx, to, Request{Request: c.generated(size)}, deliver)
}

func (c *Client) generated(size int64) chunk.Request {
	obj := chunk.Object{Origin: generatedOrigin, Size: size}
	return chunk.Request{
		Object: obj, ID: obj.ID(), Span: c.cfg.Geometry.ChunkSpan(size, 0), OnlyIfCached: true,
		Access: chunk.Access{Identity: chunk.NoIdentity},
	}
}

// serveSpan is like [chunk.BlockServer.ServeBlocks], and also serves generated objects.
func (s *Server) serveSpan(ctx context.Context, req chunk.Request, send func(chunk.BlockRef) error) error {
	if req.Object.Origin != generatedOrigin {
		return s.cfg.Blocks.ServeBlocks(ctx, req, send)
	}
	zeros := make([]byte, s.cfg.Geometry.BlockBytes)
	var block chunk.BlockRef
	for index := req.Span.First; index < req.Span.End(); index++ {
		if n := s.cfg.Geometry.BlockLen(req.Object.Size, index); n != block.Len { // stored blocks have their CRC too
			block = chunk.BlockRef{Data: zeros[:n], Len: n, CRC: chunk.Checksum(zeros[:n]), Hit: true}
		}
		block.Index = index
		if err := send(block); err != nil {
			return err
		}
	}
	return nil
}

// A Report describes a member's load; see [Client.Probe]. Its cumulative counters start when the member starts.
type Report struct {
	Uptime          time.Duration
	CachedBlocks    int     // blocks of the probed span that the member has cached
	SentBytes       int64   // includes test data and uploads to origins
	ReceivedBytes   int64   // from members and origins
	OriginBytes     int64   // part of ReceivedBytes
	OriginResponses int64   // origin responses that the member is receiving now
	RatePerDownload float64 // average blocks per second of recent origin downloads; 0 if there were none
	SmallRequests   int64   // see [Stats]
	WriteBacklog    bool    // so much data waits for the member's disks that its downloads may be held back

	Sending, DiskOpens, DiskReads, DiskWrites meter.Reading
}

// Probe returns a member's [Report]. If req names blocks, the report says how many of them the member has cached. Probe
// fails in the same cases as [Client.Ping]. It returns [ErrMalformed] if the response contains no report.
func (c *Client) Probe(ctx context.Context, to Target, req chunk.Request) (r Report, err error) {
	if req.Span.Count == 0 {
		req = c.generated(1)
	}
	h, err := c.callForSpan(ctx, to, http.MethodGet, probePath, req)
	if err != nil {
		return r, err
	}
	err = parseResult(h, &r)
	return r, err
}

// An OriginReader is a [chunk.BlockServer] that reads origins and disks.
type OriginReader interface {
	OriginProgress() (bytes, responses int64, recentRate float64)
	DiskProgress() (opens, reads, writes meter.Reading)
	HasWriteBacklog() bool
	TestOrigin(ctx context.Context, req chunk.Request, blocks *atomic.Int64) error
}

func (s *Server) report(h http.Header, req chunk.Request) {
	stats := s.cfg.Stats
	r := Report{
		Uptime: time.Since(s.started), SentBytes: stats.SentBytes.Load() + stats.GeneratedBytes.Load(),
		SmallRequests: stats.SmallRequests.Load(), Sending: s.sending.Read(),
	}
	if cache, ok := s.cfg.Blocks.(OriginReader); ok {
		r.OriginBytes, r.OriginResponses, r.RatePerDownload = cache.OriginProgress()
		r.DiskOpens, r.DiskReads, r.DiskWrites = cache.DiskProgress()
		r.WriteBacklog = cache.HasWriteBacklog()
	}
	if s.cfg.UploadedBytes != nil {
		r.SentBytes += s.cfg.UploadedBytes()
	}
	r.ReceivedBytes = stats.ReceivedBytes.Load() + r.OriginBytes
	if req.Object.Origin != generatedOrigin {
		r.CachedBlocks = int(s.cfg.Blocks.CachedBlocks(req.Object, req.ID, req.Span))
	}
	setResult(h, r)
}

const (
	// OriginTestTime is the time limit for [Client.TestOrigin]. It is several times the latency of an object store.
	OriginTestTime = 400 * time.Millisecond
	// MaxOriginTestStreams is the most concurrent downloads in a test of the origin. That is enough to fill 100 Gbit/s.
	MaxOriginTestStreams = 256
	// A suspect runs at most one test per originTestInterval, however many readers ask.
	originTestInterval = 15 * time.Second
	// stripeTestInterval applies while the readers of a striped file fill the reference's link. A test is then often
	// inconclusive, and all of them wait for the suspect until the next one.
	stripeTestInterval = 4 * time.Second
)

// A TestRole is the part that a member plays in [Client.TestOrigin]. The role determines how often the member accepts
// such tests.
type TestRole string

// The roles in a test of the origin.
const (
	Reference     TestRole = ""       // a healthy member, for comparison
	Suspect       TestRole = "owner"  // an owner
	StripeSuspect TestRole = "stripe" // an owner of a striped file, compared with a busy reference
)

// TestOrigin measures how fast a member downloads from the origin. The member starts streams concurrent downloads, each
// for the blocks in req, and discards the data. The result is the combined rate in blocks per second.
//
// For the roles [Suspect] and [StripeSuspect], the member limits how often it runs a test, and refuses further tests
// with [ErrBusy]. In any role, it refuses small objects in that way; see [IsSmall]. TestOrigin also fails if the origin
// returns an error, and in the same cases as [Client.Probe].
func (c *Client) TestOrigin(
	ctx context.Context, to Target, req chunk.Request, streams int, role TestRole,
) (rate float64, err error) {
	r := Request{Request: req}
	h := c.headers(to, r)
	h.Set(headerStreams, strconv.Itoa(streams))
	h.Set(headerSuspect, string(role))
	h, err = c.call(ctx, to, http.MethodPost, r.target(originPath), h)
	if err != nil {
		return 0, err
	}
	err = parseResult(h, &rate)
	return rate, err
}

func (s *Server) testOrigin(r *http.Request, req chunk.Request, result http.Header) error {
	if IsSmall(s.cfg.Geometry, req.Object) { // the test would cost many copies, and measure little but the latency
		return ErrBusy
	}
	cache, ok := s.cfg.Blocks.(OriginReader)
	limit := s.originTests[TestRole(r.Header.Get(headerSuspect))]
	if !ok || (limit != nil && !limit.Allow()) {
		return ErrBusy
	}
	streams, ok := parseNumber(r.Header.Get(headerStreams), MaxOriginTestStreams)
	if !ok {
		streams = 1
	}
	start := time.Now()
	ctx, cancel := context.WithTimeout(r.Context(), OriginTestTime)
	defer cancel()
	var blocks atomic.Int64
	var downloads errgroup.Group
	for range streams {
		downloads.Go(func() error { return cache.TestOrigin(ctx, req, &blocks) })
	}
	err := downloads.Wait()
	if err != nil && ctx.Err() == nil {
		return err
	}
	rate := float64(blocks.Load()) / max(time.Microsecond, time.Since(start)).Seconds()
	setResult(result, rate)
	return nil
}

func setResult(h http.Header, result any) {
	encoded, _ := json.Marshal(result) // all numbers are finite
	h.Set(headerResult, string(encoded))
}

func parseResult(h http.Header, result any) error {
	if err := json.Unmarshal([]byte(h.Get(headerResult)), result); err != nil {
		return fmt.Errorf("%w: header %s: %w", ErrMalformed, headerResult, err)
	}
	return nil
}
