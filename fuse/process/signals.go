package process

import (
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// harmlessSignals do not end a process by default. Signal n is bit n-1, as in /proc.
const harmlessSignals = (1<<unix.SIGCHLD | 1<<unix.SIGCONT | 1<<unix.SIGURG | 1<<unix.SIGWINCH |
	1<<unix.SIGSTOP | 1<<unix.SIGTSTP | 1<<unix.SIGTTIN | 1<<unix.SIGTTOU) >> 1

// Killed reports whether a signal has ended a thread, or will as soon as its system call returns. It
// returns false if the thread's files in /proc cannot be read within InspectTimeout.
//
// The kernel turns most fatal signals into a pending SIGKILL. It does not if the signal dumps core, or if
// the thread already has another signal pending.
func Killed(thread uint32) bool {
	status, _ := Read(thread, "status") // after an error, Exit fails too
	if !strings.Contains(status, "\nVmSize:") {
		return Within(func() bool {
			_, killed, _ := Exit(thread)
			return killed
		})
	}
	signals := func(name string) uint64 {
		_, rest, _ := strings.Cut(status, "\n"+name+":\t")
		text, _, _ := strings.Cut(rest, "\n")
		set, _ := strconv.ParseUint(text, 16, 64) // every kernel has these fields
		return set
	}
	pending := signals("SigPnd") | signals("ShdPnd")
	survivable := signals("SigBlk") | signals("SigIgn") | signals("SigCgt") | harmlessSignals
	return pending&^survivable != 0
}
