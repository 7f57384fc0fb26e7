package control

import (
	"github.com/shardwell/shardwell/base/reword"
	"github.com/shardwell/shardwell/internal/auth"
)

// Authorize returns nil if the caller is root or the user that runs the node. self is that user's UID. For any other
// caller, the error matches [auth.ErrRefused].
func Authorize(caller auth.Caller, self uint32) error {
	if caller.UID == 0 || caller.UID == self {
		return nil
	}
	return refusal("only root and the node's user may do this")
}

// refusal returns an error with the given message that matches [auth.ErrRefused].
func refusal(text string) error { return reword.Error(auth.ErrRefused, text) }
