package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse"
)

// accessError describes a failed call on dir. If dir leads into the private mount of another user, it says how to
// repeat this process's command.
func accessError(dir string, err error) error {
	if !errors.Is(err, unix.EACCES) {
		return fmt.Errorf("%s: %w", dir, err)
	}
	m, found := mountOfAnotherUser(dir)
	uid, gid := m.Owner()
	switch {
	case !found:
		return fmt.Errorf("%s: %w", dir, err)
	case uid == "0":
		return fmt.Errorf("%s: %w: only root has access: ask root to mount it with --allow-other", dir, err)
	case os.Geteuid() != 0:
		return fmt.Errorf("%s: %w: only user %s has access: ask that user to run this command", dir, err, uid)
	}
	// The kernel refuses even root. The capability stands in for the groups through which the user reaches the mount.
	return fmt.Errorf("%s: %w: only user %s has access: run `setpriv --reuid=%[3]s --regid=%s --clear-groups "+
		"--inh-caps=+dac_override --ambient-caps=+dac_override %s`", dir, err, uid, gid, shellJoin(os.Args))
}

// mountOfAnotherUser returns the mount into which dir leads, if another user has made it without --allow-other.
func mountOfAnotherUser(dir string) (m fuse.MountEntry, found bool) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return m, false
	}
	// The kernel refuses even a stat of such a mount's root, so resolving the path fails there.
	_, err = filepath.EvalSymlinks(dir)
	refused, ok := errors.AsType[*os.PathError](err)
	if !ok {
		return m, false
	}
	m, _, err = fuse.MountOn(refused.Path)
	return m, err == nil && m.Private() && !m.MountedBy(uint32(os.Geteuid()))
}

var shellWord = regexp.MustCompile(`^[\w./=:,+-]+$`)

// shellJoin returns a command line that a shell splits into args.
func shellJoin(args []string) string {
	var words []string
	for _, arg := range args {
		if !shellWord.MatchString(arg) {
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		}
		words = append(words, arg)
	}
	return strings.Join(words, " ")
}
