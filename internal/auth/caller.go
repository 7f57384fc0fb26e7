package auth

import (
	"google.golang.org/grpc/codes"

	"github.com/shardwell/shardwell/peer/rpc/rpcerr"
)

// Caller identifies a process that calls the control socket.
type Caller struct {
	UID, GID uint32
	PID      int32
}

// ErrRefused indicates that the caller is not authorized.
var ErrRefused = rpcerr.NewClass("REFUSED", codes.PermissionDenied, "refused")
