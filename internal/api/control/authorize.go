package control

import (
	"google.golang.org/grpc/codes"

	"github.com/shardwell/shardwell/peer/rpc/rpcerr"
)

// An Operation is a kind of request, for authorization and logging.
type Operation string

// Operations.
const (
	OpMount    Operation = "mount"
	OpUmount   Operation = "umount"
	OpUsage    Operation = "usage"
	OpStatus   Operation = "status"
	OpRefresh  Operation = "refresh"
	OpList     Operation = "ls"
	OpRead     Operation = "get"
	OpVersion  Operation = "version"
	OpDrain    Operation = "drain"
	OpDoctor   Operation = "doctor"
	OpSettings Operation = "settings"
	OpWarm     Operation = "warm"
)

// ErrRefused indicates that the caller is not authorized.
var ErrRefused = rpcerr.NewClass("REFUSED", codes.PermissionDenied, "refused")

// Authorize reports whether caller may perform op on a node that runs as user self. Root and self
// may do anything. Other users may only read the version and status, even with their own
// credentials, because other operations use the node's network access and privileges. Errors match
// [ErrRefused].
func Authorize(caller Caller, self uint32, op Operation) error {
	switch {
	case caller.UID == 0 || caller.UID == self:
		return nil
	case op == OpVersion || op == OpStatus:
		return nil
	case op == OpMount:
		return refusal(
			"only root and the node's user may mount: have root mount with --credentials-file, --uid and --allow-other")
	default:
		return refusal("only root and the node's user may do this")
	}
}

// A refusal is an error message that matches [ErrRefused].
type refusal string

func (r refusal) Error() string { return string(r) }
func (r refusal) Unwrap() error { return ErrRefused }
