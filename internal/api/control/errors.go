package control

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"regexp"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/base/reword"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/origin"
	"github.com/shardwell/shardwell/peer/rpc/rpcerr"
)

var (
	// ErrUsage indicates a malformed request, such as an unknown option or an invalid URI.
	ErrUsage = rpcerr.NewClass("USAGE", codes.InvalidArgument, "bad usage")
	// ErrUnreachable indicates a DNS, connection or TLS failure on the way to the origin.
	ErrUnreachable = rpcerr.NewClass("CANNOT_CONNECT", codes.Unavailable, "cannot reach the origin")
)

// Classify returns err as a client would see it, with the same message. A [config.Error] becomes an error that matches
// [ErrUsage], and a network error also matches [ErrUnreachable]. Classify returns nil if err is nil.
func Classify(err error) error {
	switch {
	case errors.As(err, new(*config.Error)):
		return reword.Error(ErrUsage, err.Error())
	case errors.Is(err, objstore.ErrCredentials), errors.Is(err, objstore.ErrUnavailable):
		return err // these say more than the network error that they may wrap
	case isNetworkError(err):
		return reword.Error(errors.Join(ErrUnreachable, err), err.Error())
	}
	return err
}

func isNetworkError(err error) bool {
	var op *net.OpError
	return errors.Is(err, origin.ErrUnreachable) ||
		errors.As(err, new(*net.DNSError)) ||
		(errors.As(err, &op) && op.Op == "dial") ||
		errors.As(err, new(*tls.CertificateVerificationError)) ||
		errors.As(err, new(tls.RecordHeaderError))
}

// toWire converts a handler's error to a gRPC status.
func toWire(err error) error { return rpcerr.Encode(Classify(err)) }

// silence matches gRPC's errors for an unresponsive node: an unanswered ping, a handshake timeout or a full listen
// backlog. gRPC reports these causes only as text.
var silence = regexp.MustCompile(
	"keepalive ping failed|preface: .*(use of closed|timeout)|deadline exceeded|temporarily unavailable")

// fromWire restores an error converted by toWire, and explains the failures of gRPC itself. It
// returns other errors unchanged.
func fromWire(err error) error {
	err = rpcerr.Decode(err)
	switch status.Code(err) {
	case codes.Canceled:
		return reword.Error(context.Canceled, "canceled")
	case codes.DeadlineExceeded:
		return reword.Error(context.DeadlineExceeded, "request to the node timed out")
	case codes.Unavailable:
		if silence.MatchString(err.Error()) {
			return ErrUnresponsive
		}
		return reword.Error(ErrNoNode, "lost connection to the node")
	case codes.Unimplemented:
		return errors.New("the node's version does not support this command")
	case codes.OK, codes.Unknown:
		return err
	default:
		return errors.New(err.Error()) // the CSI driver must not pass the code on as its own
	}
}
