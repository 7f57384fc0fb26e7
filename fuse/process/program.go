package process

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
)

// Indexes among the fields after the name. The first of them is field 3 in proc_pid_stat(5).
const (
	parentField    = 1
	startTimeField = 19
)

// Tick is the unit of times in /proc (USER_HZ).
const Tick = 10 * time.Millisecond

// InspectTimeout bounds reads of /proc, which can wait for the very request that is being served.
const InspectTimeout = 10 * time.Second

// A Program is one run of a command: a process and the children that it forked without exec.
// The zero value is an unknown program, which is not running.
type Program struct {
	ID      uint32        // of the first process
	Started time.Duration // since boot, rounded down to 10 ms
	Command uint64        // hash of the command line's first MiB, or 0 if that is unknown
}

// ProgramOf returns the program of a thread. It can block while a process of the program is in
// execve. It fails if the thread's files in /proc cannot be read, as after its exit.
func ProgramOf(thread uint32) (Program, error) {
	id, err := ID(thread)
	if err != nil {
		return Program{}, err
	}
	command, err := commandHash(thread)
	if err != nil {
		return Program{}, err
	}
	const maxForks = 8 // bounds the work for a deeply nested process
	for forks := 0; ; forks++ {
		stat, err := readStat(id)
		if err != nil {
			return Program{}, err
		}
		parentCommand, err := commandHash(stat.parent)
		if err != nil || parentCommand != command || forks == maxForks {
			return Program{ID: id, Started: stat.started, Command: command}, nil
		}
		id = stat.parent
	}
}

// Within returns the result of inspect, or the zero value after InspectTimeout.
func Within[T any](inspect func() T) T {
	done := make(chan T, 1)
	go func() { done <- inspect() }()
	select {
	case result := <-done:
		return result
	case <-time.After(InspectTimeout):
		var zero T
		return zero
	}
}

func commandHash(thread uint32) (uint64, error) {
	hash := xxhash.New()
	n, err := copyPrefix(hash, thread, "cmdline")
	if n == 0 {
		return 0, err
	}
	return hash.Sum64(), err
}

// statFields returns the fields of proc_pid_stat(5) that follow the name.
func statFields(thread uint32) ([]string, error) {
	text, err := Read(thread, "stat")
	return strings.Fields(text[strings.LastIndexByte(text, ')')+1:]), err
}

type processStat struct {
	parent  uint32
	started time.Duration
}

func readStat(id uint32) (processStat, error) {
	fields, err := statFields(id)
	if err != nil {
		return processStat{}, err
	}
	if len(fields) <= startTimeField {
		return processStat{}, fmt.Errorf("process %d has no start time", id)
	}
	parent, err := strconv.ParseUint(fields[parentField], 10, 32)
	if err != nil {
		return processStat{}, err
	}
	ticks, err := strconv.ParseInt(fields[startTimeField], 10, 64)
	started := time.Duration(ticks) * Tick
	return processStat{parent: uint32(parent), started: started}, err
}
