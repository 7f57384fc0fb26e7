package process

import (
	"fmt"
	"math"
	"strings"
)

// unknownUser is FUSE_INVALID_UIDGID. Since Linux 6.12, a mount that allows ID mapping finds it in every request that
// creates no file.
const unknownUser = math.MaxUint32

// User returns the file system user ID of a thread, given the one in its request. All threads that are hidden
// from /proc may get the same invalid ID.
func User(thread, requested uint32) uint32 {
	if requested != unknownUser {
		return requested
	}
	status, _ := Read(thread, "status")
	_, line, _ := strings.Cut(status, "\nUid:")
	var actual, effective, saved, fileSystem uint32
	if _, err := fmt.Sscan(line, &actual, &effective, &saved, &fileSystem); err != nil {
		return unknownUser
	}
	return fileSystem
}
