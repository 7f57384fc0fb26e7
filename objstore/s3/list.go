package s3

import (
	"bytes"
	"context"
	"encoding/xml"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/cespare/xxhash/v2"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// maxPageEntries is the S3 limit on entries per page.
const maxPageEntries = 1000

// A page token is one of these prefixes, which selects ListObjects or ListObjectsV2, followed by
// the marker or continuation token.
const (
	tokenV1 = "1:"
	tokenV2 = "2:"
)

// List implements [objstore.Store].
func (s *Store) List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	page, err := s.list(ctx, req)
	return page, s.fail(objstore.OpList, req.Prefix, err)
}

func (s *Store) list(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	v1, err := s.useListV1(req)
	if err != nil {
		return objstore.Page{}, err
	}
	x := s.sendListing(ctx, listParams(req, v1))
	if x.failed() && !v1 && req.Token == "" && rejectsAPI(x) {
		if y := s.sendListing(ctx, listParams(req, true)); !y.failed() || y.status == http.StatusNotFound {
			s.v1.Store(true)
			x = y
		}
	}
	switch {
	case !x.failed():
		return s.readPage(ctx, x, req)
	case x.err == nil && req.Token == "" && req.Prefix != "":
		return objstore.Page{}, s.emptyOrError(ctx, x)
	case x.err == nil && req.Token != "" && parseError(x).fromStore && parseError(x).class() == objstore.ErrNotExist:
		return objstore.Page{}, invalid("the server cannot continue the listing: %w", parseError(x))
	}
	return objstore.Page{}, failure(objstore.OpList, x)
}

// emptyOrError returns nil if the error response x to a listing means that no key has the prefix.
// Some servers report that with 404. A listing of the bucket's root distinguishes it from a missing
// bucket or a wrong endpoint.
func (s *Store) emptyOrError(ctx context.Context, x *exchange) error {
	r := parseError(x)
	if codeClasses[r.code] == objstore.ErrNotExist {
		return nil
	}
	if x.status != http.StatusNotFound || r.needsProof() {
		return failure(objstore.OpList, x)
	}
	_, err := s.list(ctx, objstore.ListRequest{Delimiter: "/", Limit: 1})
	switch {
	case !errors.Is(err, objstore.ErrPermission):
		return err
	case r.code == "": // the bucket exists, but only the prefix may be listed
		return nil
	}
	return failure(objstore.OpList, x)
}

// useListV1 validates req and reports whether it needs the original ListObjects API.
func (s *Store) useListV1(req objstore.ListRequest) (v1 bool, err error) {
	if req.Prefix != "" {
		if err := checkKey(req.Prefix); err != nil {
			return false, err
		}
	}
	req.Token, _ = splitToken(req.Token)
	switch {
	case req.Token == "":
		return s.v1.Load(), nil
	case strings.HasPrefix(req.Token, tokenV1):
		return true, nil
	case strings.HasPrefix(req.Token, tokenV2):
		return false, nil
	}
	return false, invalid("page token %q", req.Token)
}

// readPage reads the page in a 2xx response.
func (s *Store) readPage(ctx context.Context, x *exchange, req objstore.ListRequest) (objstore.Page, error) {
	defer x.discard()
	clock := objstore.ClockOf(x.header)
	data, release, err := s.transport.ReadDocument(ctx, x.body)
	if err != nil {
		return objstore.Page{}, err
	}
	defer release()
	var first string
	req.Token, first = splitToken(req.Token)
	page, err := parsePage(data, req)
	page.Clock = clock
	if len(page.Prefixes) > 0 {
		// rclone repeats the prefixes of the first page on later ones. If they fill a page, the
		// listing never ends.
		switch sum := fmt.Sprintf("%016x", xxhash.Sum64String(strings.Join(page.Prefixes, "\x00"))); {
		case req.Token == "":
			first = sum
		case sum == first && len(page.Objects) == 0 && page.Next != "":
			return objstore.Page{}, invalid("the server restarted the listing instead of continuing it")
		case sum == first:
			page.Prefixes = nil
		}
	}
	if page.Next != "" && first != "" {
		page.Next = "#" + first + "#" + page.Next
	}
	for i, o := range page.Objects {
		page.Objects[i].ETag = s.listedTag(o.ETag, o.ModTime, "")
	}
	return page, err
}

// splitToken separates a token from its optional "#HASH#" prefix, a hash of the common prefixes on
// the first page.
func splitToken(token string) (rest, hash string) {
	if token, ok := strings.CutPrefix(token, "#"); ok {
		hash, rest, _ = strings.Cut(token, "#")
		return rest, hash
	}
	return token, ""
}

var errNoNextPage = errors.New("the listing is truncated but has no new continuation token")

// decodeListing decodes an XML document with the given root element into v.
func decodeListing(data []byte, root string, v any) error {
	if len(bytes.TrimSpace(data)) == 0 {
		return errors.New("the listing response is empty") // transient
	}
	data = escapeControls(data)
	switch got := rootElement(data); got {
	case root:
		return xml.Unmarshal(data, v) // transient: the response may have been cut short
	case "Error":
		return failure(objstore.OpList, &exchange{status: http.StatusOK, errorBody: data})
	default:
		return objstore.NoVerdict(invalid("%w (root element %q)", errNotS3, httpio.Clip(got)))
	}
}

// sendListing requests one page of a listing.
func (s *Store) sendListing(ctx context.Context, params url.Values) *exchange {
	return s.do(ctx, func(r *route, id aws.Credentials) *exchange {
		req := newRequest(ctx, http.MethodGet, r.url(s.cfg.Bucket, "", params))
		return s.send(s.sign(req, r, id))
	})
}

// listParams returns the query for one page.
func listParams(req objstore.ListRequest, v1 bool) url.Values {
	req.Token, _ = splitToken(req.Token)
	limit := req.Limit
	if limit <= 0 || limit > maxPageEntries {
		limit = maxPageEntries
	}
	params := url.Values{
		"encoding-type": {"url"},
		"prefix":        {req.Prefix},
		"max-keys":      {strconv.Itoa(limit)},
	}
	if req.Delimiter != "" {
		params.Set("delimiter", req.Delimiter)
	}
	switch {
	case !v1:
		params.Set("list-type", "2")
		if req.Token != "" {
			params.Set("continuation-token", req.Token[len(tokenV2):])
		}
	case req.Token != "":
		params.Set("marker", req.Token[len(tokenV1):])
	}
	return params
}

// rejectsAPI reports whether an error response may mean that the server lacks the requested API.
func rejectsAPI(x *exchange) bool {
	if x.err != nil {
		return false
	}
	switch parseError(x).code {
	case "NotImplemented", "InvalidArgument", "InvalidRequest", "MethodNotAllowed":
		return true
	}
	return x.status == http.StatusNotImplemented
}

// pageXML is a ListObjects or ListObjectsV2 response.
type pageXML struct {
	EncodingType          string
	IsTruncated           *bool
	NextContinuationToken string
	NextMarker            string
	Contents              []struct {
		Key          string
		LastModified string
		ETag         string
		Size         *int64
	}
	CommonPrefixes []struct{ Prefix string }
}

// newNameFilter returns a function that reports whether a name belongs on the page for req and is new to that page.
func newNameFilter(req objstore.ListRequest, names int) func(name string) bool {
	marker, byMarker := strings.CutPrefix(req.Token, tokenV1)
	seen := make(map[string]bool, names)
	return func(name string) bool {
		valid := name != "" && len(name) <= chunk.MaxKeyBytes && strings.HasPrefix(name, req.Prefix)
		onPreviousPage := byMarker && name == marker
		if !valid || onPreviousPage || seen[name] {
			return false
		}
		seen[name] = true
		return true
	}
}

// parsePage parses a listing. It drops duplicates, the marker itself and keys outside the prefix.
func parsePage(data []byte, req objstore.ListRequest) (objstore.Page, error) {
	var in pageXML
	if err := decodeListing(data, "ListBucketResult", &in); err != nil {
		return objstore.Page{}, err
	}
	encoded := strings.EqualFold(strings.TrimSpace(in.EncodingType), "url")
	fresh := newNameFilter(req, len(in.Contents)+len(in.CommonPrefixes))
	var page objstore.Page
	last := "" // greatest name on the page, including dropped ones
	for _, c := range in.Contents {
		key := decodeName(c.Key, encoded)
		last = max(last, key)
		if c.Size == nil || *c.Size < 0 { // without an ETag, callers get the size from a HEAD
			c.Size = new(int64)
			c.ETag = ""
		}
		if fresh(key) && *c.Size <= chunk.MaxObjectBytes {
			page.Objects = append(page.Objects, objstore.Info{
				Key: key, Size: *c.Size, ETag: cleanETag(c.ETag), ModTime: parseTime(c.LastModified),
			})
		}
	}
	for _, c := range in.CommonPrefixes {
		prefix := decodeName(c.Prefix, encoded)
		if req.Delimiter == "" || prefix == "" {
			continue
		}
		if !strings.HasSuffix(prefix, req.Delimiter) {
			prefix += req.Delimiter
		}
		last = max(last, prefix)
		if fresh(prefix) {
			page.Prefixes = append(page.Prefixes, prefix)
		}
	}
	if in.IsTruncated == nil { // without this element, only a token shows that there is more
		in.IsTruncated = new(in.NextContinuationToken != "" || in.NextMarker != "")
	}
	if !*in.IsTruncated {
		return page, nil
	}
	page.Next = nextToken(&in, encoded, last)
	if page.Next == "" || page.Next == req.Token { // the listing would end early, or never
		return objstore.Page{}, errNoNextPage
	}
	return page, nil
}

// nextToken returns the token of the next page. It falls back to a marker for servers that ignore
// list-type=2 or omit the continuation token.
func nextToken(in *pageXML, encoded bool, last string) string {
	if in.NextContinuationToken != "" {
		return tokenV2 + in.NextContinuationToken
	}
	next := last
	if in.NextMarker != "" && in.NextMarker != last {
		// Older Ceph RGW leaves markers unencoded despite EncodingType, so prefer whichever reading
		// equals the last name.
		if decoded := decodeName(in.NextMarker, encoded); decoded != last {
			next = decoded
		}
	}
	if next == "" {
		return ""
	}
	return tokenV1 + next
}

// decodeName reverses escapeControls and encoding-type=url. It leaves a name that is not validly
// encoded unchanged.
func decodeName(name string, encoded bool) string {
	name = unescapeControls(name)
	if !encoded {
		return name
	}
	for i := range len(name) {
		if name[i] <= ' ' || name[i] >= 0x7f {
			return name // an encoded name cannot contain this byte
		}
	}
	decoded, err := url.QueryUnescape(name)
	if err != nil {
		return name
	}
	return decoded
}

// escapeBase is the start of the private-use range to which control characters are mapped. XML 1.0
// forbids most of them, but servers that ignore encoding-type send them anyway.
const escapeBase = 0xF8F00

// escapeControls hides control characters, raw or as references, from the XML decoder.
func escapeControls(data []byte) []byte {
	if bytes.IndexFunc(data, isControl) < 0 && !bytes.Contains(data, []byte("&#")) {
		return data
	}
	out := make([]byte, 0, len(data)+64)
	for i := 0; i < len(data); i++ {
		c := data[i]
		if isControl(rune(c)) {
			out = append(out, string(rune(escapeBase+int(c)))...)
			continue
		}
		if c == '&' && i+2 < len(data) && data[i+1] == '#' {
			if v, n := charRef(data[i:]); n > 0 && isControl(v) {
				out = append(out, string(escapeBase+v)...)
				i += n - 1
				continue
			}
		}
		out = append(out, c)
	}
	return out
}

// isControl reports whether the XML decoder would reject or normalize c.
func isControl(c rune) bool { return c < 0x20 && c != '\t' && c != '\n' && c >= 0 }

// charRef parses a character reference at the start of data and returns its value and length, or 0,
// 0.
func charRef(data []byte) (v rune, n int) {
	end := bytes.IndexByte(data[:min(len(data), 10)], ';')
	if end < 3 {
		return 0, 0
	}
	digits, base := string(data[2:end]), 10
	if digits[0] == 'x' || digits[0] == 'X' {
		digits, base = digits[1:], 16
	}
	u, err := strconv.ParseUint(digits, base, 21)
	if err != nil {
		return 0, 0
	}
	return rune(u), end + 1
}

// unescapeControls reverses escapeControls.
func unescapeControls(name string) string {
	return strings.Map(func(c rune) rune {
		if c >= escapeBase && c < escapeBase+0x20 {
			return c - escapeBase
		}
		return c
	}, name)
}
