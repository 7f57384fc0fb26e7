package process

import (
	"fmt"
	"os"
	"strings"
)

// counterUnit is the precision of counters.read. Tenants see the estimates, and an exact counter could reveal the
// length of a password that another user's process has read. The kernel rounds its task statistics likewise.
const counterUnit = 1 << 10

// counters holds what a process has read, in bytes.
type counters struct {
	read   int64 // with system calls, including those of the children that it has waited for
	mapped int64 // the pages of files that it has touched and still maps
}

// A counterSource describes processes. Its methods may block.
type counterSource interface {
	process(thread uint32) (uint32, error)
	parent(id uint32) uint32 // 0 if unknown
	counters(id uint32) (counters, error)
}

// procCounters reads /proc; see proc_pid_io(5), proc_pid_statm(5) and proc_pid_stat(5).
type procCounters struct{}

func (procCounters) process(thread uint32) (uint32, error) { return ID(thread) }

func (procCounters) parent(id uint32) (parent uint32) {
	stat, _ := Read(id, "stat") // an error gives no fields
	var state string
	_, _ = fmt.Sscan(stat[strings.LastIndexByte(stat, ')')+1:], &state, &parent)
	return parent
}

func (procCounters) counters(id uint32) (c counters, err error) {
	io, err := Read(id, "io")
	if err != nil {
		return c, err
	}
	if _, err := fmt.Sscanf(io, "rchar: %d", &c.read); err != nil {
		return c, err
	}
	c.read -= c.read % counterUnit
	var size, resident, shared int64
	statm, _ := Read(id, "statm") // an error gives no pages
	_, _ = fmt.Sscan(statm, &size, &resident, &shared)
	c.mapped = shared * int64(os.Getpagesize())
	return c, nil
}
