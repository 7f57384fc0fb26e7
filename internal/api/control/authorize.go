package control

import (
	"github.com/shardwell/shardwell/base/reword"
	"github.com/shardwell/shardwell/internal/auth"
)

// Authorize returns nil if caller is root or has the UID self, which is the UID of the node's process. Otherwise it
// returns an error that matches [auth.ErrRefused].
func Authorize(caller auth.Caller, self uint32) error {
	if caller.UID == 0 || caller.UID == self {
		return nil
	}
	return refusal("only root and the node's user may do this")
}

// refusal returns an error with the given message that matches [auth.ErrRefused].
func refusal(text string) error { return reword.Error(auth.ErrRefused, text) }
