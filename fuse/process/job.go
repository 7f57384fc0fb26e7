package process

import (
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Indexes of the fields after the name; see proc_pid_stat(5).
const (
	parentField = 4 - 3
	groupField  = 5 - 3
	flagsField  = 9 - 3
	startField  = 22 - 3
)

const (
	// forkedWithoutExec is the kernel's flag PF_FORKNOEXEC.
	forkedWithoutExec = 0x40
	// clockTick is the unit of times in /proc.
	clockTick = 10 * time.Millisecond
	// maxWorkerDepth bounds the search for a job's first process. A loader's worker is at most three levels below it.
	maxWorkerDepth = 8
)

// JobStart returns when the job of a thread began. A job is a process together with its workers: the copies of the
// program that it forks, or starts through Python's multiprocessing. A data loader starts new ones for each epoch.
// JobStart can block, so callers need a [Limiter]. It fails if the thread's files in /proc cannot be read.
func JobStart(thread uint32) (time.Time, error) { return firstStart(thread, origin.isWorker) }

// ParentJobStart is like [JobStart], but a job also includes the other programs that it runs, such as a decoder or a
// pipe for each shard. Those that a shell script runs, or that get their own process group, are jobs of their own.
func ParentJobStart(thread uint32) (time.Time, error) {
	return firstStart(thread, func(o origin) bool { return o.isWorker() || o.isSubprocess() })
}

// firstStart returns the start of the closest ancestor of a thread that does not belong to its parent.
func firstStart(thread uint32, belongsToParent func(origin) bool) (time.Time, error) {
	id, err := ID(thread)
	if err != nil {
		return time.Time{}, err
	}
	first, err := readOrigin(id)
	if err != nil {
		return time.Time{}, err
	}
	for range maxWorkerDepth {
		if !belongsToParent(first) {
			break
		}
		parent, err := readOrigin(first.parent)
		if err != nil {
			break
		}
		first = parent
	}
	var uptime unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &uptime); err != nil {
		return time.Time{}, err
	}
	return time.Now().Add(first.sinceBoot - time.Duration(uptime.Nano())), nil
}

// An origin says how and when a process was started.
type origin struct {
	id, parent, group uint32
	isFork            bool
	sinceBoot         time.Duration
}

func readOrigin(id uint32) (origin, error) {
	text, err := Read(id, "stat")
	if err != nil {
		return origin{}, err
	}
	fields := strings.Fields(text[strings.LastIndexByte(text, ')')+1:])
	if len(fields) <= startField {
		return origin{}, fmt.Errorf("the status of process %d has only %d fields", id, len(fields))
	}
	number := func(index int) uint64 {
		n, _ := strconv.ParseUint(fields[index], 10, 64) // the kernel prints numbers there
		return n
	}
	return origin{
		id:        id,
		parent:    uint32(number(parentField)),
		group:     uint32(number(groupField)),
		isFork:    number(flagsField)&forkedWithoutExec != 0,
		sinceBoot: time.Duration(number(startField)) * clockTick,
	}, nil
}

// isWorker reports whether the process belongs to the job of its parent. An orphan does not.
func (o origin) isWorker() bool {
	program, err := os.Readlink(procPath(o.id, "exe"))
	parentProgram, _ := os.Readlink(procPath(o.parent, "exe")) // an error gives no name
	if err != nil || program != parentProgram {
		return false
	}
	if o.isFork {
		return true
	}
	command, _ := Read(o.id, "cmdline") // an error gives no text
	return pythonWorker.MatchString(command)
}

// pythonWorker matches the command lines of multiprocessing's spawned workers and of its fork server.
var pythonWorker = regexp.MustCompile(`\x00-c\x00[^\x00]*from multiprocessing\.(spawn|forkserver) import `)

var shells = []string{"sh", "ash", "bash", "csh", "dash", "fish", "ksh", "tcsh", "zsh"}

// isSubprocess reports whether a program has started the process in its own process group, directly or with "sh -c".
func (o origin) isSubprocess() bool {
	parent, err := readOrigin(o.parent)
	if err != nil || parent.group != o.group {
		return false
	}
	if !parent.isShell() {
		return true
	}
	command, _ := Read(parent.id, "cmdline") // an error gives no text
	_, arguments, _ := strings.Cut(command, "\x00")
	caller, err := readOrigin(parent.parent)
	return strings.HasPrefix(arguments, "-c\x00") && err == nil && caller.group == o.group && !caller.isShell()
}

func (o origin) isShell() bool {
	program, err := os.Readlink(procPath(o.id, "exe"))
	name := path.Base(program)
	return err != nil || name == "busybox" || slices.Contains(shells, name)
}
