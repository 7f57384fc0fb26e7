package transfer

import (
	"encoding/base64"
	"fmt"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Names of the headers, part of the protocol.
const (
	headerObject     = "Shardwell-Object"     // base64url of the object's encoding
	headerGeometry   = "Shardwell-Geometry"   // chunk/block, bytes
	headerTo         = "Shardwell-To"         // ring id of the member meant
	headerFrom       = "Shardwell-From"       // ring id of the member that asks
	headerHops       = "Shardwell-Hops"       //
	headerHeldOnly   = "Shardwell-Held-Only"  // "1" or absent
	headerBackground = "Shardwell-Background" // "1", "fill" or absent
	headerNear       = "Shardwell-Near"       // ring id of a member that fills the object too, or absent
	headerPatience   = "Shardwell-Patience"   // milliseconds, or absent
	headerSlow       = "Shardwell-Slow"       // "1" if the asker's link is slow, or absent
	headerDoubted    = "Shardwell-Doubted"    // ring id of the member whose link may be what is slow, or absent
	headerFailed     = "Shardwell-Failed"     // ring ids, comma-separated, or AnyMember
	headerIdentity   = "Shardwell-Identity"   // on whose behalf, or absent: the asker's own
	headerGrant      = "Shardwell-Grant"      // a presigned URL; a secret

	headerAnswers  = "Shardwell-Answers"  // target of the request that blocks are the answer to
	headerError    = "Shardwell-Error"    // class of an error
	headerRedirect = "Shardwell-Redirect" // ring id of the member to ask
)

var b64 = base64.RawURLEncoding.Strict()

// Limits of a request.
const (
	MaxFailed        = 16  // members named as failed
	MaxMemberIDBytes = 128 // of a ring id

	// maxPatience is longer than any client waits for a block.
	maxPatience = time.Hour

	// maxHeaderBytes has room for the longest identity and grant.
	maxHeaderBytes = 32 << 10
	// maxMessageBytes of an error's text are sent and read.
	maxMessageBytes = 512
)

// lagsSuffix behind a redirect's member says what RedirectError.Lags does. It is in no ring id.
const lagsSuffix = "*"

// AnyMember among the failed members says: name nobody, answer yourself.
const AnyMember = "*"

const (
	blocksPath  = "/v1/blocks/"
	suspectPath = "/v1/suspect/"
	slowPath    = "/v1/slow/"
	narrowPath  = "/v1/narrow/"
	takesPath   = "/v1/takes/"
)

// Request is a request for blocks as it crosses the wire. String and LogValue leave its
// grant out, which is a secret.
type Request struct {
	chunk.Request
	// Failed are the members that the asker could not get the blocks from.
	Failed []string
	// Near is the nearest member before the asker in the circle of those that fill the
	// object, as far as the asker knows, or "".
	Near string
	// Slow says that the asker's link was found slow: nobody is to wait for what it receives.
	Slow bool
	// Doubted is the member whose link may be what is slow instead, since it found the asker so: somebody else is to be named. It is the
	// asker itself when only what it sends is slow, and "" when nobody is doubted.
	Doubted string
}

func (r Request) String() string {
	s := fmt.Sprintf("%s %v hops=%d", r.ID, r.Span, r.Hops)
	if r.OnlyIfCached {
		s += " held-only"
	}
	return s
}

// LogValue keeps the grant out of logs.
func (r Request) LogValue() slog.Value { return slog.StringValue(r.String()) }

// target returns the request's path.
func (r Request) target() string {
	return blocksPath + r.ID.String() + "/" + strconv.FormatUint(uint64(r.Span.First), 10) + "-" +
		strconv.FormatUint(uint64(r.Span.End()-1), 10)
}

func geometryHeader(g chunk.Geometry) string {
	return strconv.FormatInt(g.ChunkBytes, 10) + "/" + strconv.FormatInt(g.BlockBytes, 10)
}

// Values of headerHeldOnly; see chunk.Request.
const (
	heldAny     = "1"
	heldSettled = "settled"
)

// backgroundFill is a value of headerBackground.
const backgroundFill = "fill"

// setHeaders writes everything but path and signature.
func (r Request) setHeaders(h http.Header, to string, g chunk.Geometry) {
	h[headerObject] = []string{b64.EncodeToString(r.Object.AppendBinary(nil))}
	h[headerGeometry] = []string{geometryHeader(g)}
	h[headerTo] = []string{to}
	h[headerFrom] = []string{r.From}
	h[headerHops] = []string{strconv.Itoa(r.Hops)}
	switch {
	case r.OnlyIfCached && r.Settled:
		h[headerHeldOnly] = []string{heldSettled}
	case r.OnlyIfCached:
		h[headerHeldOnly] = []string{heldAny}
	}
	switch {
	case r.Fill:
		h[headerBackground] = []string{backgroundFill}
	case r.Background:
		h[headerBackground] = []string{"1"}
	}
	if r.Near != "" {
		h[headerNear] = []string{r.Near}
	}
	if r.Slow {
		h[headerSlow] = []string{"1"}
	}
	if r.Doubted != "" {
		h[headerDoubted] = []string{r.Doubted}
	}
	if r.ProgressTimeout > 0 {
		h[headerPatience] = []string{strconv.FormatInt(max(1, r.ProgressTimeout.Milliseconds()), 10)}
	}
	if len(r.Failed) > 0 {
		h[headerFailed] = []string{strings.Join(r.Failed, ",")}
	}
	if r.Access.Identity != "" {
		h[headerIdentity] = []string{string(r.Access.Identity)}
	}
	if grant := r.Access.Presigned.Secret(); grant != "" {
		h[headerGrant] = []string{grant}
	}
}

// invalid is an error of class objstore.ErrInvalid, for requests nobody can answer.
func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{objstore.ErrInvalid}, args...)...)
}

// parseRequest is the strict inverse of target and setHeaders.
func parseRequest(path string, h http.Header, g chunk.Geometry) (Request, error) {
	var r Request
	for _, name := range [...]string{headerObject, headerGeometry, headerTo, headerFrom, headerHops, headerHeldOnly,
		headerBackground, headerPatience, headerSlow, headerDoubted, headerNear, headerFailed, headerIdentity, headerGrant} {
		if len(h[name]) > 1 {
			return r, invalid("header %s comes twice", name)
		}
	}
	if got := h.Get(headerGeometry); got != geometryHeader(g) {
		return r, invalid("chunk and block size %q, ours are %s", got, geometryHeader(g))
	}
	var err error
	if r.ID, r.Span, err = parseTarget(path); err != nil {
		return r, err
	}
	enc, err := b64.DecodeString(h.Get(headerObject))
	if err != nil {
		return r, invalid("object identity: %v", err)
	}
	if r.Object, err = chunk.ParseObject(enc); err != nil {
		return r, invalid("%v", err)
	}
	if r.Object.ID() != r.ID {
		return r, invalid("object identity is not that of %v", r.ID)
	}
	if r.Span.End() > g.Blocks(r.Object.Size) || g.ChunkOf(r.Span.First) != g.ChunkOf(r.Span.End()-1) {
		return r, invalid("%v of an object of %d bytes: must lie within one chunk", r.Span, r.Object.Size)
	}
	if err := r.parseFlags(h); err != nil {
		return r, err
	}
	return r, nil
}

func (r *Request) parseFlags(h http.Header) error {
	hops, err := strconv.ParseUint(h.Get(headerHops), 10, 8)
	// A question of what is held does not go further, so it may come from the last hop.
	if err != nil || hops < 1 || hops > chunk.MaxHops+1 {
		return invalid("hops %q", h.Get(headerHops))
	}
	r.Hops = int(hops)
	switch h.Get(headerHeldOnly) {
	case "":
	case heldAny:
		r.OnlyIfCached = true
	case heldSettled:
		r.OnlyIfCached, r.Settled = true, true
	default:
		return invalid("header %s", headerHeldOnly)
	}
	switch h.Get(headerBackground) {
	case "":
	case "1":
		r.Background = true
	case backgroundFill:
		r.Background, r.Fill = true, true
	default:
		return invalid("header %s", headerBackground)
	}
	if patience := h.Get(headerPatience); patience != "" {
		ms, err := strconv.ParseUint(patience, 10, 32)
		if err != nil || ms == 0 || ms > uint64(maxPatience.Milliseconds()) || strconv.FormatUint(ms, 10) != patience {
			return invalid("patience %q", patience)
		}
		r.ProgressTimeout = time.Duration(ms) * time.Millisecond
	}
	switch slow := h.Get(headerSlow); slow {
	case "", "1":
		r.Slow = slow == "1"
	default:
		return invalid("slow %q", slow)
	}
	r.From = h.Get(headerFrom)
	if !validMemberID(r.From) {
		return invalid("asking member %q", r.From)
	}
	if failed := h.Get(headerFailed); failed != "" {
		r.Failed = strings.Split(failed, ",")
	}
	if len(r.Failed) > MaxFailed {
		return invalid("%d failed members", len(r.Failed))
	}
	for _, id := range r.Failed {
		if id != AnyMember && !validMemberID(id) {
			return invalid("failed member %q", id)
		}
	}
	if r.Near = h.Get(headerNear); r.Near != "" && !validMemberID(r.Near) {
		return invalid("near member %q", r.Near)
	}
	if r.Doubted = h.Get(headerDoubted); r.Doubted != "" && (!r.Slow || !validMemberID(r.Doubted)) {
		return invalid("doubted member %q", r.Doubted)
	}
	r.Access = chunk.Access{Identity: chunk.Identity(h.Get(headerIdentity)), Presigned: chunk.NewPresignedURL(h.Get(headerGrant))}
	if !r.Access.Identity.Valid() {
		return invalid("identity of %d bytes", len(r.Access.Identity))
	}
	if n := len(r.Access.Presigned.Secret()); n > chunk.MaxPresignedURLBytes || n > 0 && r.Access.Identity == "" {
		return invalid("grant of %d bytes", n)
	}
	return nil
}

// validMemberID accepts what can stand in a header and in a list.
func validMemberID(id string) bool {
	if id == "" || len(id) > MaxMemberIDBytes {
		return false
	}
	for i := range len(id) {
		if c := id[i]; c <= ' ' || c > '~' || c == ',' || c == '*' {
			return false
		}
	}
	return true
}

// parseTarget takes /v1/blocks/{id}/{first}-{last} apart.
func parseTarget(path string) (chunk.ObjectID, chunk.Span, error) {
	var id chunk.ObjectID
	rest, ok := strings.CutPrefix(path, blocksPath)
	name, blocks, ok2 := strings.Cut(rest, "/")
	if !ok || !ok2 {
		return id, chunk.Span{}, invalid("path %q", path)
	}
	id, err := chunk.ParseObjectID(name)
	if err != nil {
		return id, chunk.Span{}, invalid("%v", err)
	}
	a, b, ok := strings.Cut(blocks, "-")
	first, ok1 := parseBlock(a)
	last, ok2 := parseBlock(b)
	if !ok || !ok1 || !ok2 || last < first || last-first >= maxSpanBlocks {
		return id, chunk.Span{}, invalid("blocks %q", blocks)
	}
	return id, chunk.Span{First: first, Count: last - first + 1}, nil
}

// parseReport takes {prefix}{id}/{number} apart. The number is in its one canonical spelling.
func parseReport(path, prefix string) (chunk.ObjectID, uint32, error) {
	rest, ok := strings.CutPrefix(path, prefix)
	name, number, ok2 := strings.Cut(rest, "/")
	n, err := strconv.ParseUint(number, 10, 32)
	if !ok || !ok2 || err != nil || strconv.FormatUint(n, 10) != number {
		return chunk.ObjectID{}, 0, invalid("path %q", path)
	}
	id, err := chunk.ParseObjectID(name)
	if err != nil {
		return id, 0, invalid("%v", err)
	}
	return id, uint32(n), nil
}

// maxBlocks is behind the last block of the largest object.
const maxBlocks = chunk.MaxObjectBytes / chunk.MinBlockBytes

// parseBlock accepts the one canonical spelling of a block's number.
func parseBlock(s string) (uint32, bool) {
	n, err := strconv.ParseUint(s, 10, 32)
	if err != nil || n >= maxBlocks || strconv.FormatUint(n, 10) != s {
		return 0, false
	}
	return uint32(n), true
}
