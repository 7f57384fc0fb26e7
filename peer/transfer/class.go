package transfer

import (
	"errors"
	"net/http"
	"strings"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Errors that say something about the peer rather than the object.
var (
	// ErrBusy says that the peer has as many streams as it allows itself.
	ErrBusy = errors.New("peer is busy")
	// ErrUnreachable says that there was no connection, or it broke.
	ErrUnreachable = errors.New("peer cannot be reached")
	// ErrSlow says that no sign of life or no block came in time.
	ErrSlow = errors.New("peer is unresponsive")
	// ErrWaited says that a peer is at work, and that its first block took too long.
	ErrWaited = errors.New("peer made no progress before the timeout")
	// ErrRemote says that the peer failed for a reason that has no class.
	ErrRemote = errors.New("peer failed")
	// ErrMisdirected says that another member answers at that address by now.
	ErrMisdirected = errors.New("another member has this address")
)

// classes is how an error with a class travels. The order decides when several
// match. Names are part of the protocol.
var classes = [...]struct {
	name   string
	err    error
	status int
}{
	{"not-cached", chunk.ErrNotCached, http.StatusNotFound},
	{"origin-unreachable", chunk.ErrOriginUnreachable, http.StatusServiceUnavailable},
	{"not-exist", objstore.ErrNotExist, http.StatusNotFound},
	{"no-bucket", objstore.ErrNoBucket, http.StatusNotFound},
	{"permission", objstore.ErrPermission, http.StatusForbidden},
	{"credentials", objstore.ErrCredentials, http.StatusForbidden},
	{"changed", objstore.ErrChanged, http.StatusConflict},
	{"throttled", objstore.ErrThrottled, http.StatusTooManyRequests},
	{"unavailable", objstore.ErrUnavailable, http.StatusGatewayTimeout},
	{"origin-clock", objstore.ErrClockSkew, http.StatusBadGateway},
	{"invalid", objstore.ErrInvalid, http.StatusBadRequest},
	{"busy", ErrBusy, http.StatusServiceUnavailable},
	{"misdirected", ErrMisdirected, http.StatusUnauthorized},
}

// classFailed is for errors without a class.
const classFailed = "failed"

// ClassOf returns the name and HTTP status under which err crosses the wire.
func ClassOf(err error) (name string, status int) {
	for _, c := range classes {
		if errors.Is(err, c.err) {
			return c.name, c.status
		}
	}
	return classFailed, http.StatusBadGateway
}

// ErrorOfClass is the inverse of [ClassOf]; a name that this version does not know
// counts as no class.
func ErrorOfClass(name string) error {
	for _, c := range classes {
		if c.name == name {
			return c.err
		}
	}
	return ErrRemote
}

// RemoteError is what a peer answered instead of blocks.
type RemoteError struct {
	Peer    string // ring id
	Class   error  // what errors.Is finds
	Message string // the peer's own words, cut to a line
}

func (e *RemoteError) Error() string {
	s := "peer " + e.Peer + ": "
	switch class := e.Class.Error(); {
	case strings.HasPrefix(e.Message, class):
		return s + e.Message
	case e.Message != "":
		return s + class + ": " + e.Message
	default:
		return s + class
	}
}

// Unwrap returns the class.
func (e *RemoteError) Unwrap() error { return e.Class }

// A RedirectError reports that a chunk is hot and should be fetched through the relay tree.
type RedirectError struct {
	// RepeatedBlocks counts the duplicate block requests that the owner has seen for the chunk.
	RepeatedBlocks int
}

func (*RedirectError) Error() string { return "redirected to the relay tree" }

// DeliverError is an error of the receiver's own Deliver, which says nothing
// about the peer.
type DeliverError struct{ Err error }

func (e *DeliverError) Error() string { return e.Err.Error() }

// Unwrap returns the receiver's error.
func (e *DeliverError) Unwrap() error { return e.Err }
