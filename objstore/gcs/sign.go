package gcs

import (
	"context"
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/writer"
)

const (
	signingAlgorithm = "GOOG4-RSA-SHA256"
	// matchHeader is the XML API's form of ifGenerationMatch.
	matchHeader = "x-goog-if-generation-match"
)

// xmlVersion returns the values that select the version of r in the XML API: that of the parameter "generation", and
// that of matchHeader. At least one is empty.
func xmlVersion(r cloud.Read) (selected, match string) {
	switch {
	case r.Version == "":
		return "", ""
	case r.MayBeOld:
		return generation(r.Version), ""
	}
	return "", generation(r.Version)
}

// signatureParams lists the parameters of a URL from Sign.
var signatureParams = []string{
	"X-Goog-Algorithm", "X-Goog-Credential", "X-Goog-Date", "X-Goog-Expires", "X-Goog-SignedHeaders",
	"X-Goog-Signature", "generation",
}

// xmlPath returns the escaped path of an object in the XML API, the only one that accepts signed URLs.
func (b bucket) xmlPath(key string) string {
	return "/" + b.name + "/" + strings.ReplaceAll(escape(key), "%2F", "/")
}

// Sign follows https://cloud.google.com/storage/docs/access-control/signing-urls-manually.
func (b bucket) Sign(method string, r cloud.Read, ttl time.Duration) (string, error) {
	if b.signingKey == nil {
		return "", errors.ErrUnsupported
	}
	now := time.Now().UTC()
	date := now.Format("20060102T150405Z")
	scope := now.Format("20060102") + "/auto/storage/goog4_request"
	selected, match := xmlVersion(r)
	headers := "host:" + b.endpoint.Hostname() + "\n"
	headerNames := "host"
	if match != "" {
		headers += matchHeader + ":" + match + "\n"
		headerNames += ";" + matchHeader
	}
	query := url.Values{
		"X-Goog-Algorithm":     {signingAlgorithm},
		"X-Goog-Credential":    {b.email + "/" + scope},
		"X-Goog-Date":          {date},
		"X-Goog-Expires":       {strconv.Itoa(int(ttl / time.Second))},
		"X-Goog-SignedHeaders": {headerNames},
	}
	if selected != "" {
		query.Set("generation", selected)
	}
	canonical := strings.Join(
		[]string{method, b.xmlPath(r.Key), query.Encode(), headers, headerNames, "UNSIGNED-PAYLOAD"}, "\n")
	sum := sha256.Sum256(fmt.Appendf(nil, "%s\n%s\n%s\n%x",
		signingAlgorithm, date, scope, sha256.Sum256([]byte(canonical))))
	signature, err := rsa.SignPKCS1v15(nil, b.signingKey, crypto.SHA256, sum[:])
	if err != nil {
		return "", err
	}
	query.Set("X-Goog-Signature", hex.EncodeToString(signature))
	return b.endpoint.String() + b.xmlPath(r.Key) + "?" + query.Encode(), nil
}

func (b bucket) Signed(signedURL, key string) (cloud.Reader, error) {
	query, ok := strings.CutPrefix(signedURL, b.endpoint.String()+b.xmlPath(key)+"?")
	if !ok || cloud.HasDotSegment(key) {
		return nil, cloud.BadCredentials("the presigned URL is for another object")
	}
	signature, err := cloud.ParseSignature(query, signatureParams)
	if err != nil {
		return nil, err
	}
	unsigned := bucket{&client{endpoint: b.endpoint, transport: b.transport}, b.name}
	return signedObject{unsigned, signature}, nil
}

// A signedObject is a bucket that reads one object with a signature.
type signedObject struct {
	bucket
	signature url.Values
}

func (s signedObject) read(ctx context.Context, method string, r cloud.Read) (cloud.Response, error) {
	selected, match := xmlVersion(r)
	if s.signature.Get("generation") != selected {
		return cloud.Response{}, cloud.BadCredentials("the presigned URL is for another version")
	}
	header := storedBytes(r)
	if match != "" {
		header.Set(matchHeader, match)
	}
	return s.download(ctx, request{method: method, path: s.xmlPath(r.Key), query: s.signature, header: header})
}

func (s signedObject) Download(ctx context.Context, r cloud.Read) (cloud.Response, error) {
	return s.read(ctx, http.MethodGet, r)
}

func (s signedObject) Stat(ctx context.Context, key string) (writer.Object, error) {
	res, err := s.read(ctx, http.MethodHead, cloud.Read{Key: key})
	if err != nil {
		return writer.Object{}, err
	}
	defer res.Body.Close()
	size, sizeErr := strconv.ParseInt(res.Header.Get("X-Goog-Stored-Content-Length"), 10, 64)
	modified, timeErr := http.ParseTime(res.Header.Get("Last-Modified"))
	if sizeErr != nil || timeErr != nil {
		return writer.Object{}, cloud.ErrNotFromStore
	}
	o := writer.Object{Key: key, Size: size, ETag: res.Version, ModTime: modified, User: make(map[string]string)}
	for header := range res.Header {
		if name, ok := strings.CutPrefix(header, "X-Goog-Meta-"); ok {
			o.User[strings.ToLower(name)] = res.Header.Get(header)
		}
	}
	return o, nil
}
