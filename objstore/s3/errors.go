package s3

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// A ResponseError is an error response from the server.
type ResponseError struct {
	status    int
	code      string // such as "NoSuchKey"; may be empty
	message   string
	request   string // request ID
	region    string // of the bucket, if the server named it
	skew      time.Duration
	after     time.Duration // from Retry-After
	fromStore bool          // as opposed to a proxy, a gateway or another server at the same address
}

func (r *ResponseError) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "status %d", r.status)
	if r.code != "" {
		b.WriteString(" " + r.code)
	}
	if r.message != "" {
		b.WriteString(": " + r.message)
	}
	if r.region != "" && r.wantsRegion() {
		b.WriteString(" (the bucket is in region " + strconv.Quote(r.region) + ")")
	}
	if r.request != "" {
		b.WriteString(" (request " + r.request + ")")
	}
	return b.String()
}

// unavailable reports whether r is a server error other than a request to slow down.
func (r *ResponseError) unavailable() bool {
	slowDown := codeClasses[r.code] == objstore.ErrThrottled && r.code != "ServiceUnavailable"
	return r.status >= http.StatusInternalServerError && !slowDown
}

// parseError parses an error response. Some servers repeat the code in a header, which is the only
// source for a HEAD.
func parseError(x *exchange) *ResponseError {
	r := &ResponseError{status: x.status}
	var e minio.ErrorResponse
	if err := xml.Unmarshal(bytes.TrimSpace(x.errorBody), &e); err == nil {
		r.code = e.Code
		r.message = e.Message
		r.request = e.RequestID
		r.region = e.Region
	}
	h := x.header
	for _, name := range [...]string{"X-Minio-Error-Code", "X-Amz-Error-Code", "X-Obs-Error-Code", "Error-Code"} {
		if v := h.Get(name); v != "" && r.code == "" {
			r.code = v
		}
	}
	if r.request == "" {
		r.request = h.Get("X-Amz-Request-Id")
	}
	if v := h.Get("X-Amz-Bucket-Region"); v != "" {
		r.region = v
	}
	hasS3Fields := r.code != "" || r.request != "" || r.region != ""
	r.fromStore = hasS3Fields || (x.bodyless && hasStoreHeaders(h))
	if to, err := url.Parse(h.Get("Location")); err == nil && to.Host != "" {
		r.message = "redirect to " + to.Host + " not followed; use it as the endpoint if you trust it"
	}
	r.code = httpio.Clip(r.code)
	r.message = httpio.Clip(r.message)
	r.request = httpio.Clip(r.request)
	r.after = httpio.RetryAfter(h.Get("Retry-After"), time.Now())
	if date, err := http.ParseTime(h.Get("Date")); err == nil {
		r.skew = time.Since(date)
	}
	return r
}

// hasStoreHeaders reports whether an error response without a body shows that it comes from a store:
// it announces an XML document, or has a request ID of GCS, OSS, COS or OBS.
func hasStoreHeaders(h http.Header) bool {
	requestIDs := [...]string{
		"X-Guploader-Uploadid", "X-Oss-Request-Id", "X-Cos-Request-Id", "X-Obs-Request-Id",
	}
	for _, name := range requestIDs {
		if h.Get(name) != "" {
			return true
		}
	}
	return strings.Contains(h.Get("Content-Type"), "/xml")
}

// needsProof reports whether r would mean that an object is absent or access is denied, but does not
// show that it comes from the store.
func (r *ResponseError) needsProof() bool {
	switch r.status {
	case http.StatusUnauthorized,
		http.StatusForbidden,
		http.StatusNotFound,
		http.StatusGone,
		http.StatusProxyAuthRequired:
		return !r.fromStore
	}
	return false
}

// wantsVirtual reports whether the server requires virtual-hosted addressing. The codes are those
// of COS, OSS and OBS.
func (r *ResponseError) wantsVirtual() bool {
	switch r.code {
	case "PathStyleDomainForbidden", "SecondLevelDomainForbidden", "VirtualHostDomainRequired":
		return true
	}
	return false
}

// wantsRegion reports whether the error may be caused by a wrong region.
func (r *ResponseError) wantsRegion() bool {
	switch r.code {
	case "AuthorizationHeaderMalformed", "InvalidRegion", "PermanentRedirect", "TemporaryRedirect",
		"IllegalLocationConstraintException", "IncorrectEndpoint":
		return true
	case "":
		// A HEAD response has no code.
		return r.status == http.StatusMovedPermanently || r.status == http.StatusTemporaryRedirect ||
			r.status == http.StatusBadRequest
	}
	return false
}

// maxClockSkew is the largest clock difference that S3 accepts.
const maxClockSkew = 15 * time.Minute

// codeClasses maps the error codes of S3 and compatible servers to classes. A code takes precedence
// over the HTTP status.
var codeClasses = map[string]error{
	"NoSuchKey":     objstore.ErrNotExist,
	"NoSuchVersion": objstore.ErrNotExist,
	"NotFound":      objstore.ErrNotExist,
	"NoSuchObject":  objstore.ErrNotExist,

	// No object can have such a key.
	"KeyTooLong":                objstore.ErrNotExist,
	"KeyTooLongError":           objstore.ErrNotExist,
	"InvalidObjectName":         objstore.ErrNotExist,
	"XMinioInvalidObjectName":   objstore.ErrNotExist,
	"XMinioInvalidResourceName": objstore.ErrNotExist,

	"NoSuchBucket":      objstore.ErrNoBucket,
	"InvalidBucketName": objstore.ErrNoBucket,

	"AccessDenied":      objstore.ErrPermission,
	"AllAccessDisabled": objstore.ErrPermission,
	"AccountProblem":    objstore.ErrPermission,
	"UserDisable":       objstore.ErrPermission, // OSS: account in arrears
	"UserSuspended":     objstore.ErrPermission,
	"Forbidden":         objstore.ErrPermission,

	"InvalidAccessKeyId":          objstore.ErrCredentials,
	"InvalidAccessKey":            objstore.ErrCredentials,
	"SignatureDoesNotMatch":       objstore.ErrCredentials,
	"ExpiredToken":                objstore.ErrCredentials,
	"ExpiredTokenException":       objstore.ErrCredentials,
	"InvalidToken":                objstore.ErrCredentials,
	"InvalidTokenId":              objstore.ErrCredentials,
	"TokenRefreshRequired":        objstore.ErrCredentials,
	"InvalidSecurity":             objstore.ErrCredentials,
	"InvalidSecurityToken":        objstore.ErrCredentials,
	"SecurityTokenExpired":        objstore.ErrCredentials,
	"SecurityTokenMalformed":      objstore.ErrCredentials,
	"NotSignedUp":                 objstore.ErrCredentials,
	"InactiveAccessKey":           objstore.ErrCredentials,
	"XMinioInvalidIAMCredentials": objstore.ErrCredentials,

	"RequestTimeTooSkewed": objstore.ErrClockSkew,

	"PreconditionFailed": objstore.ErrChanged,
	"InvalidRange":       objstore.ErrChanged, // the range was valid for the requested version

	// The conflict of a write that forbids overwriting.
	"FileAlreadyExists":   objstore.ErrChanged, // OSS and COS
	"ObjectAlreadyExists": objstore.ErrChanged, // OBS

	"SlowDown":                         objstore.ErrThrottled,
	"SlowDownRead":                     objstore.ErrThrottled,
	"Throttling":                       objstore.ErrThrottled,
	"ThrottlingException":              objstore.ErrThrottled,
	"RequestLimitExceeded":             objstore.ErrThrottled,
	"RequestThrottled":                 objstore.ErrThrottled,
	"TooManyRequests":                  objstore.ErrThrottled,
	"ServiceUnavailable":               objstore.ErrThrottled,
	"ServerBusy":                       objstore.ErrThrottled,
	"BandwidthLimitExceeded":           objstore.ErrThrottled,
	"QpsLimitExceeded":                 objstore.ErrThrottled,
	"DownloadTrafficRateLimitExceeded": objstore.ErrThrottled,

	"InvalidObjectState": objstore.ErrInvalid, // archived object
	"InvalidURI":         objstore.ErrInvalid,
	"NotImplemented":     objstore.ErrInvalid,
	"MethodNotAllowed":   objstore.ErrInvalid,

	// Transient, whatever the status.
	"RequestTimeout":   nil,
	"OperationAborted": nil,
	"InternalError":    nil,
	"IncompleteBody":   nil,

	// Transient failures to receive a request, with status 400.
	"ClientDisconnect":   nil, // R2
	"UserNetworkTooSlow": nil, // COS

	// Transient collisions of two writes to one key.
	conflictCode:             nil,
	"ConcurrentModification": nil, // Ceph
}

// conflictCode says that the key of a conditional write has changed during the request, or since its upload began.
const conflictCode = "ConditionalRequestConflict"

// class returns the objstore error class of r, or nil if r is transient.
func (r *ResponseError) class() error {
	if class, known := codeClasses[r.code]; known {
		return class
	}
	switch {
	case r.wantsRegion() && r.region != "", r.status == http.StatusMovedPermanently:
		return objstore.ErrInvalid
	case (r.status == http.StatusForbidden || r.status == http.StatusBadRequest) && r.skew.Abs() > maxClockSkew:
		return objstore.ErrClockSkew
	}
	switch r.status {
	case http.StatusNotFound, http.StatusGone:
		return objstore.ErrNotExist
	case http.StatusUnauthorized:
		return objstore.ErrCredentials
	case http.StatusForbidden:
		return objstore.ErrPermission
	case http.StatusPreconditionFailed, http.StatusRequestedRangeNotSatisfiable:
		return objstore.ErrChanged
	case http.StatusTooManyRequests, http.StatusServiceUnavailable:
		return objstore.ErrThrottled
	case http.StatusConflict:
		return objstore.ErrUnexplained
	case http.StatusRequestTimeout, 499:
		return nil
	}
	if (r.status >= 300 && r.status < 500) || r.status == http.StatusNotImplemented {
		return objstore.ErrInvalid
	}
	return nil
}

var errNotS3 = errors.New("not an S3 response: check the endpoint")

// failure returns the classified error of a failed exchange.
func failure(op objstore.Op, x *exchange) error {
	if x.err != nil {
		return httpio.ClassifyError(x.err)
	}
	r := parseError(x)
	class := r.class()
	asksToWait := r.after > 0 && (class == nil || class == objstore.ErrUnexplained)
	switch {
	case class == objstore.ErrClockSkew && r.skew.Abs() > maxClockSkew:
		return fmt.Errorf("%w by %v: %w", class, r.skew.Round(time.Second).Abs(), r)
	case r.needsProof() && (!x.bodyless || strings.Contains(x.header.Get("Content-Type"), "html")):
		return fmt.Errorf("%w or the proxy (%w)", errNotS3, r)
	case class == objstore.ErrInvalid && !r.fromStore:
		return objstore.NoVerdict(fmt.Errorf("%w: %w", class, r))
	case class == objstore.ErrNotExist && r.code != "" && codeClasses[r.code] == nil:
		class = objstore.ErrInvalid // a 404 for another reason, such as a missing encryption key
	case class == objstore.ErrNotExist && op == objstore.OpList:
		// An S3 server always sends a code here.
		if r.code == "" {
			return fmt.Errorf("%w: %w (%w)", objstore.ErrInvalid, errNotS3, r)
		}
		class = objstore.ErrNoBucket
	case class == objstore.ErrNotExist && op == objstore.OpGet:
		class = objstore.ErrChanged // the version existed when it was looked up
	case class == objstore.ErrThrottled, asksToWait:
		return &objstore.ThrottledError{After: r.after, Err: r, Unavailable: r.unavailable()}
	case class == nil:
		return r
	}
	return fmt.Errorf("%w: %w", class, r)
}

// fail adds the operation and the object to err, which may be nil.
func (s *Store) fail(op objstore.Op, key string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s s3://%s/%s: %w", op, s.cfg.Bucket, key, err)
}

// embeddedError returns the error in the body of a status 200 response, or nil if there is none.
// It consumes the body. Callers use it only on a response that failed validation, because an object
// may itself contain an error document.
func embeddedError(op objstore.Op, x *exchange) error {
	if x.status != http.StatusOK || x.header.Get("Content-Range") != "" {
		return nil
	}
	data, _ := io.ReadAll(io.LimitReader(x.body, maxErrorBytes)) // a partial body is still useful
	if rootElement(data) != "Error" {
		return nil
	}
	x.errorBody = data
	return failure(op, x)
}

// rootElement returns the name of the first XML element in data, or "".
func rootElement(data []byte) string {
	for d := xml.NewDecoder(bytes.NewReader(data)); ; {
		token, err := d.Token()
		if err != nil {
			return ""
		}
		if start, ok := token.(xml.StartElement); ok {
			return start.Name.Local
		}
	}
}
