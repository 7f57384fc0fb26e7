// Package rpcerr carries errors across gRPC calls, on the peer port and on the control socket.
//
// A caller must be able to tell a missing object from a denied request, even if the error arose two nodes away. A
// server therefore passes a handler's error through [Encode], and a client passes the result of a call through
// [Decode]. The decoded error keeps its message, and [errors.Is] still matches it against any [Class] and against the
// sentinel errors of packages context, objstore and chunk.
//
// On the wire, an error is a gRPC status with one google.rpc.ErrorInfo detail for each class. Class
// names are part of the protocol. A node forwards the names that it does not know.
package rpcerr

import (
	"context"
	"errors"
	"slices"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/protoadapt"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	domain = "shardwell"
	// unclassified marks a handler's error that has no class.
	unclassified = "FAILED"
	// maxMessageBytes fits two object keys. The message travels in the trailers, which are limited.
	maxMessageBytes = 3 << 10
)

// A Class is a sentinel error that keeps its identity across calls.
type Class struct {
	name string
	code codes.Code
	text string
}

// NewClass returns a sentinel error with the message text. The name identifies it on the wire, so it
// must be unique and must never change; by convention it is in UPPER_SNAKE_CASE. The code is only for
// generic gRPC tools.
func NewClass(name string, code codes.Code, text string) error {
	return &Class{name: name, code: code, text: text}
}

func (c *Class) Error() string { return c.text }

// standard names the sentinels of the packages that cannot import this one.
var standard = [...]struct {
	err  error
	name string
	code codes.Code
}{
	{chunk.ErrNotCached, "NOT_CACHED", codes.NotFound},
	{chunk.ErrOriginUnreachable, "ORIGIN_UNREACHABLE", codes.Unavailable},
	{objstore.ErrNoBucket, "NO_BUCKET", codes.NotFound},
	{objstore.ErrNotExist, "NOT_EXIST", codes.NotFound},
	{objstore.ErrPermission, "PERMISSION", codes.PermissionDenied},
	{objstore.ErrCredentials, "CREDENTIALS", codes.Unauthenticated},
	{objstore.ErrChanged, "CHANGED", codes.Aborted},
	{objstore.ErrThrottled, "THROTTLED", codes.ResourceExhausted},
	{objstore.ErrUnavailable, "UNAVAILABLE", codes.Unavailable},
	{objstore.ErrClockSkew, "CLOCK_SKEW", codes.FailedPrecondition},
	{objstore.ErrInvalid, "INVALID", codes.InvalidArgument},
	{context.Canceled, "CANCELED", codes.Canceled},
	{context.DeadlineExceeded, "DEADLINE_EXCEEDED", codes.DeadlineExceeded},
}

// Encode converts a handler's error to a gRPC status error. It truncates the message to 3 KiB and replaces invalid
// UTF-8. The client can read the optional details with [Details]. If err is nil or already a gRPC status error, Encode
// returns it unchanged, so encoding twice is harmless.
func Encode(err error, details ...protoadapt.MessageV1) error {
	if err == nil || isPlainStatus(err) {
		return err
	}
	classes := classesIn(err)
	for _, s := range standard {
		if errors.Is(err, s.err) {
			classes = append(classes, Class{name: s.name, code: s.code})
		}
	}
	if len(classes) == 0 {
		classes = []Class{{name: unclassified, code: codes.Unknown}}
	}
	var names []string
	details = slices.Clone(details)
	for _, c := range classes {
		if !slices.Contains(names, c.name) {
			names = append(names, c.name)
			details = append(details, &errdetails.ErrorInfo{Domain: domain, Reason: c.name})
		}
	}
	message := err.Error()
	message = strings.ToValidUTF8(message[:min(len(message), maxMessageBytes)], "?")
	encoded, err := status.New(classes[0].code, message).WithDetails(details...)
	if err != nil {
		return status.Errorf(codes.Internal, "%s (cannot encode the error: %v)", message, err)
	}
	return encoded.Err()
}

// isPlainStatus reports whether err itself, not an error that it wraps, comes from package status.
func isPlainStatus(err error) bool {
	_, decoded := err.(*callError)                          //nolint:errorlint // only err itself matters
	_, ok := err.(interface{ GRPCStatus() *status.Status }) //nolint:errorlint // only err itself matters
	return ok && !decoded
}

// classesIn returns every Class in err's tree, including those that arrived from another process.
func classesIn(err error) []Class {
	switch e := err.(type) { //nolint:errorlint // this function walks the tree
	case *Class:
		return []Class{*e}
	case *handlerError:
		return slices.Clone(e.classes)
	case interface{ Unwrap() error }:
		return classesIn(e.Unwrap())
	case interface{ Unwrap() []error }:
		var classes []Class
		for _, wrapped := range e.Unwrap() {
			classes = append(classes, classesIn(wrapped)...)
		}
		return classes
	}
	return nil
}

// Decode converts the status error from a gRPC call back into an error that [errors.Is] can match. It returns any other
// value, such as nil or io.EOF, unchanged, so decoding twice is harmless.
//
// If [Encode] produced the status, the result satisfies [FromHandler] and has no gRPC code, so that an unavailable
// origin does not look like an unavailable peer. Otherwise the call itself failed, and the result keeps its code. A
// canceled or expired call then also matches [context.Canceled] or [context.DeadlineExceeded].
func Decode(err error) error {
	if !isPlainStatus(err) {
		return err
	}
	st := status.Convert(err)
	decoded := &handlerError{message: st.Message()}
	for _, detail := range st.Details() {
		info, ok := detail.(*errdetails.ErrorInfo)
		if ok && info.GetDomain() == domain {
			decoded.classes = append(decoded.classes, Class{name: info.GetReason(), code: st.Code()})
		} else {
			decoded.details = append(decoded.details, detail)
		}
	}
	if len(decoded.classes) == 0 {
		return &callError{st}
	}
	return decoded
}

// FromHandler reports whether err wraps a decoded error that a handler returned, as opposed to a
// failure of the call itself.
func FromHandler(err error) bool { return errors.As(err, new(*handlerError)) }

// Details returns the detail messages that the handler passed to [Encode]. err must be or wrap a result of [Decode].
func Details(err error) []any {
	var decoded *handlerError
	if !errors.As(err, &decoded) {
		return nil
	}
	return decoded.details
}

// A handlerError is an error that a handler in another process returned.
type handlerError struct {
	message string
	classes []Class
	details []any
}

func (e *handlerError) Error() string { return e.message }

func (e *handlerError) Is(target error) bool {
	name := nameOf(target)
	return name != "" && slices.ContainsFunc(e.classes, func(c Class) bool { return c.name == name })
}

// nameOf returns the wire name of a sentinel, or "" if it has none.
func nameOf(sentinel error) string {
	class, ok := sentinel.(*Class) //nolint:errorlint // errors.Is does not unwrap its target
	if ok {
		return class.name
	}
	for _, s := range standard {
		if s.err == sentinel { //nolint:errorlint // as above
			return s.name
		}
	}
	return ""
}

// A callError is a status that gRPC or an interceptor produced.
type callError struct{ status *status.Status }

func (e *callError) Error() string              { return e.status.Message() }
func (e *callError) GRPCStatus() *status.Status { return e.status }

func (e *callError) Unwrap() error {
	switch e.status.Code() {
	case codes.Canceled:
		return context.Canceled
	case codes.DeadlineExceeded:
		return context.DeadlineExceeded
	default:
		return nil
	}
}
