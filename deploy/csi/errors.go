package csi

import (
	"context"
	"errors"
	"fmt"
	"regexp"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/tenant"
	"github.com/shardwell/shardwell/objstore"
)

// A codedError is an error with an explicit gRPC code.
type codedError struct {
	code codes.Code
	text string
}

func (r *codedError) Error() string { return r.text }

func errorf(code codes.Code, format string, args ...any) error {
	return &codedError{code, fmt.Sprintf(format, args...)}
}

func invalidf(format string, args ...any) error {
	return errorf(codes.InvalidArgument, format, args...)
}

// codeOf maps errors to gRPC codes; the first match applies. The message and hint appear as a Pod
// event.
var codeOf = [...]struct {
	class error
	code  codes.Code
	hint  string
}{
	{control.ErrNoNode, codes.Unavailable, "the Shardwell daemon is unreachable; is its Pod running?"},
	{control.ErrUnresponsive, codes.Unavailable, "check the Pod of the Shardwell daemon"},
	{auth.ErrRefused, codes.FailedPrecondition, ""},
	{control.ErrUsage, codes.InvalidArgument, ""},
	{objstore.ErrNoBucket, codes.NotFound, "check bucketName and endpoint"},
	{objstore.ErrNotExist, codes.NotFound, ""},
	{
		objstore.ErrPermission,
		codes.PermissionDenied,
		"check authenticationSource and the permissions of the volume's credentials",
	},
	{
		objstore.ErrCredentials,
		codes.Unauthenticated,
		"the volume has no valid credentials: check its Secret and authenticationSource",
	},
	{objstore.ErrChanged, codes.Aborted, ""},
	{objstore.ErrThrottled, codes.Unavailable, ""},
	{objstore.ErrUnavailable, codes.Unavailable, ""},
	{objstore.ErrClockSkew, codes.FailedPrecondition, ""},
	{objstore.ErrInvalid, codes.InvalidArgument, ""},
	{control.ErrUnreachable, codes.Unavailable, ""},
	{context.Canceled, codes.Canceled, ""},
	{context.DeadlineExceeded, codes.DeadlineExceeded, ""},
}

// ToStatus converts err to a gRPC status error.
func ToStatus(err error) error {
	var r *codedError
	var refusal *tenant.Error
	var usage *config.Error
	_, isStatus := err.(interface{ GRPCStatus() *status.Status })
	switch {
	case err == nil, isStatus:
		return err
	case errors.As(err, &r):
		return status.Error(r.code, r.text)
	case errors.As(err, &refusal):
		if refusal.Denied {
			return status.Error(codes.PermissionDenied, refusal.Error())
		}
		return status.Error(codes.InvalidArgument, refusal.Error())
	case errors.As(err, &usage):
		return status.Error(codes.InvalidArgument, usage.Error())
	}
	for _, c := range codeOf {
		if errors.Is(err, c.class) {
			text := err.Error()
			if c.hint != "" {
				text += ": " + c.hint
			}
			return status.Error(c.code, text)
		}
	}
	return status.Error(codes.Internal, err.Error())
}

// transient converts err to a gRPC status with a code that the kubelet retries. For a published volume, any other code
// would make the kubelet treat a working mount as gone.
func transient(err error) error {
	err = ToStatus(err)
	switch status.Code(err) {
	case codes.OK, codes.Canceled, codes.DeadlineExceeded, codes.Unavailable, codes.Aborted, codes.ResourceExhausted:
		return err
	}
	return status.Error(codes.Unavailable, status.Convert(err).Message())
}

// requestID matches an origin request ID in an error message.
var requestID = regexp.MustCompile(` ?\(request [^() ]+\)`)

// withoutRequest removes request IDs from err, because Kubernetes aggregates only events with
// identical text. The driver's log keeps them.
func withoutRequest(err error) error {
	if err == nil {
		return nil
	}
	s := status.Convert(err)
	return status.Error(s.Code(), requestID.ReplaceAllString(s.Message(), ""))
}
