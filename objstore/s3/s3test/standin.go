package s3test

import (
	"bytes"
	"encoding/hex"
	"encoding/xml"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
)

const copySourceHeader = "X-Amz-Copy-Source"

// etagElement matches an ETag in a response, whose quotes may be escaped.
var etagElement = regexp.MustCompile(`(<ETag>(?:&#34;|&quot;|")?)([0-9a-f]{32}(?:-\d+)?)`)

// Speaking returns a handler for s that behaves like the service d. Unlike s itself, it supports
// conditions on every write, copies of parts and virtual-hosted addressing. It serves one request at a
// time and holds bodies in memory.
func (s *Store) Speaking(d Dialect) http.Handler {
	return &standIn{
		store: s, dialect: d, deleted: make(map[string]bool), unspoiled: make(map[string][]string),
		attributes: make(map[string]http.Header),
	}
}

type standIn struct {
	store   *Store
	dialect Dialect
	mu      sync.Mutex      // makes a condition and its write atomic
	deleted map[string]bool // by path; only with DeletedKeysExist
	// unspoiled holds, by path, the IDs of the uploads that have begun since the last change of the key.
	unspoiled map[string][]string
	// attributes holds the attributeHeaders of objects by path, and of uploads by ID.
	attributes map[string]http.Header
}

func (s *standIn) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return // the client has gone
	}
	r = r.Clone(r.Context())
	r.Body = io.NopCloser(bytes.NewReader(body))
	response := s.respond(r)
	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
	_, _ = w.Write(response.Body.Bytes()) // fails only if the client has gone
}

func (s *standIn) respond(r *http.Request) *httptest.ResponseRecorder {
	if bucket, virtual := strings.CutSuffix(r.Host, "."+Domain); virtual {
		r.URL.Path = "/" + bucket + r.URL.Path
	} else if s.dialect.PathStyleCode != "" {
		return refusal{http.StatusForbidden, s.dialect.PathStyleCode}.response()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		return s.write(r)
	}
	if r.URL.Query().Has("tagging") {
		return s.getTags(r.URL.Path)
	}
	if s.dialect.UpperCaseETags {
		r.Header.Set("If-Match", strings.ToLower(r.Header.Get("If-Match")))
	}
	response := s.forward(r)
	if s.dialect.AbsentKeyIsForbidden && response.Code == http.StatusNotFound && !r.URL.Query().Has("uploadId") {
		return refusal{http.StatusForbidden, "AccessDenied"}.response()
	}
	s.addAttributes(response, r.URL.Path)
	s.spellETags(response, !isObject(r.URL.Path))
	return response
}

func (s *standIn) write(r *http.Request) *httptest.ResponseRecorder {
	if response := s.refuseWrite(r); response != nil {
		return response
	}
	if s.dialect.DeletedKeysExist && r.Method == http.MethodDelete && !r.URL.Query().Has("uploadId") {
		s.deleted[r.URL.Path] = true
	}
	r.Header.Del("If-Match")
	r.Header.Del("If-None-Match")
	isPart := r.URL.Query().Has("partNumber")
	source, _, _ := strings.Cut(r.Header.Get(copySourceHeader), "?")
	source, _ = url.PathUnescape("/" + strings.TrimPrefix(source, "/")) // a bad escape names no object
	want := strings.Trim(r.Header.Get(copySourceHeader+"-If-Match"), `"`)
	r.Header.Del(copySourceHeader + "-If-Match") // gofakes3 does not know the dialect's spelling of ETags
	switch {
	case want != "" && want != s.etag(source) && (!isPart || !s.dialect.UnpinnedPartCopies):
		return preconditionFailed.response()
	case isPart && source != "/":
		return s.copyPart(r, source)
	case isPart:
		return s.forward(r)
	}
	attributes := s.takeAttributes(r, source)
	response := s.forward(r)
	s.record(r, response, attributes)
	if isCompletion(r) {
		s.correctCompletionETag(response, r.URL.Path)
	}
	s.spellETags(response, true)
	return response
}

// isCompletion reports whether r completes a multipart upload.
func isCompletion(r *http.Request) bool {
	return r.Method == http.MethodPost && r.URL.Query().Has("uploadId")
}

// refuseWrite returns the response with which the dialect refuses r, or nil if the write may proceed.
func (s *standIn) refuseWrite(r *http.Request) *httptest.ResponseRecorder {
	hasContent := r.Method == http.MethodPut && r.Header.Get(copySourceHeader) == ""
	if s.dialect.DefaultRetention && hasContent && r.Header.Get("Content-Md5") == "" {
		return refusal{http.StatusBadRequest, "InvalidRequest"}.explain(
			"Content-MD5 OR x-amz-checksum- HTTP header is required for requests with Object Lock parameters")
	}
	etag := s.etag(r.URL.Path)
	if etag == "" && s.deleted[r.URL.Path] {
		etag = "delete-marker"
	}
	if refused := s.dialect.evaluate(r, etag); refused != (refusal{}) {
		if isCompletion(r) && refused == preconditionFailed && s.dialect.ConflictAbortsUpload {
			r.Method = http.MethodDelete
			s.forward(r)
		}
		return refused.response()
	}
	if isCompletion(r) && s.isSpoiled(r) {
		return refusal{http.StatusConflict, "ConditionalRequestConflict"}.response()
	}
	return nil
}

// correctCompletionETag replaces the ETag in the response to a completion. gofakes3 reports another than it stores.
func (s *standIn) correctCompletionETag(response *httptest.ResponseRecorder, path string) {
	replacement := "${1}" + strings.ToLower(s.etag(path))
	if s.dialect.EmptyCompletionETag {
		replacement = "${1}"
	}
	response.Body = bytes.NewBufferString(etagElement.ReplaceAllString(response.Body.String(), replacement))
}

// isSpoiled reports whether the completion r can never succeed; see [Dialect.ChangeSpoilsUploads].
func (s *standIn) isSpoiled(r *http.Request) bool {
	isConditional := r.Header.Get("If-Match")+r.Header.Get("If-None-Match") != ""
	if !s.dialect.ChangeSpoilsUploads || !isConditional {
		return false
	}
	listParts := &http.Request{Method: http.MethodGet, URL: r.URL, Header: make(http.Header)}
	exists := s.forward(listParts).Code == http.StatusOK
	return exists && !slices.Contains(s.unspoiled[r.URL.Path], r.URL.Query().Get("uploadId"))
}

// record updates s.unspoiled and s.attributes after a write other than that of a part.
func (s *standIn) record(r *http.Request, response *httptest.ResponseRecorder, attributes http.Header) {
	isAbort := r.Method == http.MethodDelete && r.URL.Query().Has("uploadId")
	if response.Code >= http.StatusMultipleChoices || isAbort {
		return
	}
	if !r.URL.Query().Has("uploads") {
		delete(s.unspoiled, r.URL.Path)
		s.attributes[r.URL.Path] = attributes
		return
	}
	var result struct {
		ID string `xml:"UploadId"`
	}
	_ = xml.Unmarshal(response.Body.Bytes(), &result) // gofakes3 has written it
	s.unspoiled[r.URL.Path] = append(s.unspoiled[r.URL.Path], result.ID)
	s.attributes[result.ID] = attributes
}

// copyPart serves UploadPartCopy, which gofakes3 lacks, with a GET and an UploadPart.
func (s *standIn) copyPart(r *http.Request, source string) *httptest.ResponseRecorder {
	get := &http.Request{Method: http.MethodGet, URL: &url.URL{Path: source}, Header: make(http.Header)}
	get.Header.Set("Range", r.Header.Get(copySourceHeader+"-Range"))
	content := s.forward(get)
	if content.Code >= http.StatusBadRequest {
		return content
	}
	r.Body = io.NopCloser(content.Body)
	r.ContentLength = int64(content.Body.Len())
	r.Header.Set("Content-Length", strconv.Itoa(content.Body.Len()))
	response := s.forward(r)
	if response.Code == http.StatusOK {
		fmt.Fprintf(response, "<CopyPartResult><ETag>%s</ETag></CopyPartResult>", response.Header().Get("ETag"))
	}
	return response
}

func (s *standIn) forward(r *http.Request) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	s.store.ServeHTTP(response, r)
	return response
}

// etag returns the ETag of the object at the path /BUCKET/KEY without quotes, or "" if there is none.
func (s *standIn) etag(path string) string {
	bucket, key, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	object, err := s.store.backend.HeadObject(bucket, key)
	switch {
	case err != nil:
		return ""
	case s.dialect.UpperCaseETags:
		return fmt.Sprintf("%X", object.Hash)
	}
	return hex.EncodeToString(object.Hash)
}

// spellETags applies the dialect's case to the ETags in the header and, if isXML is set, in the body.
func (s *standIn) spellETags(response *httptest.ResponseRecorder, isXML bool) {
	if !s.dialect.UpperCaseETags {
		return
	}
	if etag := response.Header().Get("ETag"); etag != "" {
		response.Header().Set("ETag", strings.ToUpper(etag))
	}
	if isXML {
		upper := func(element string) string {
			parts := etagElement.FindStringSubmatch(element)
			return parts[1] + strings.ToUpper(parts[2])
		}
		response.Body = bytes.NewBufferString(etagElement.ReplaceAllStringFunc(response.Body.String(), upper))
	}
}

func (r refusal) response() *httptest.ResponseRecorder { return r.explain("") }

// explain returns the response with a message, which must need no escaping.
func (r refusal) explain(message string) *httptest.ResponseRecorder {
	response := httptest.NewRecorder()
	response.Header().Set("Content-Type", "application/xml")
	response.WriteHeader(r.status)
	fmt.Fprintf(response, "<Error><Code>%s</Code><Message>%s</Message></Error>", r.code, message)
	return response
}
