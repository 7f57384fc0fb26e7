package process

import (
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

// Credentials decide what a thread may do with files.
type Credentials struct {
	objstore.User
	IsPrivileged bool // it may read and write every file
}

// CredentialsOf returns the credentials of a thread, given the IDs in its request. If the thread is hidden from /proc,
// or acts with borrowed IDs, it has only those. The result is false if nothing is known.
func CredentialsOf(thread, uid, gid uint32) (Credentials, bool) {
	status, err := Read(thread, "status")
	uids := statusNumbers(status, "Uid", 10)
	gids := statusNumbers(status, "Gid", 10)
	capabilities := statusNumbers(status, "CapEff", 16) // its presence shows that the groups are complete
	const fileSystemID = 3                              // after the real, effective and saved ones
	isComplete := err == nil && len(uids) > fileSystemID && len(gids) > fileSystemID && len(capabilities) == 1
	if !isComplete || (uid != unknownUser && uint64(uid) != uids[fileSystemID]) {
		return Credentials{UID: uid, GID: gid}, uid != unknownUser
	}
	c := Credentials{UID: uint32(uids[fileSystemID]), GID: uint32(gids[fileSystemID])}
	for _, group := range statusNumbers(status, "Groups", 10) {
		c.Groups = append(c.Groups, uint32(group))
	}
	c.IsPrivileged = capabilities[0]&(1<<unix.CAP_DAC_OVERRIDE) != 0 && sharesUserNamespace(thread)
	return c, true
}

// statusNumbers returns the numbers on one line of a status file. The kernel escapes newlines in a thread's name.
func statusNumbers(status, field string, base int) (numbers []uint64) {
	_, rest, _ := strings.Cut(status, "\n"+field+":")
	line, _, _ := strings.Cut(rest, "\n")
	for text := range strings.FieldsSeq(line) {
		n, err := strconv.ParseUint(text, base, 64)
		if err != nil {
			return nil
		}
		numbers = append(numbers, n)
	}
	return numbers
}

// sharesUserNamespace reports whether the capabilities of a thread mean what they do in this process. Any user can get
// all capabilities in a new namespace.
func sharesUserNamespace(thread uint32) bool {
	theirs, err := os.Readlink(procPath(thread, "ns/user"))
	ours, ownErr := os.Readlink("/proc/self/ns/user")
	if Gone(ownErr) { // the kernel has no user namespaces
		return true
	}
	return err == nil && theirs == ours
}
