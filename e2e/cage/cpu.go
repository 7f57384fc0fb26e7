package cage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
)

// LimitCPU moves the process to a cgroup (v1 or v2) with the given percentage of one core, until undo is called.
func (p *Process) LimitCPU(percent int) (undo func() error, err error) {
	root, file := "/sys/fs/cgroup/cpu", "cpu.cfs_quota_us"
	if _, err := os.Stat(root); err != nil {
		root, file = "/sys/fs/cgroup", "cpu.max"
	}
	dir := filepath.Join(root, fmt.Sprintf("%s%d-cpu-%d", prefix, os.Getpid(), p.Pid()))
	write := func(dir, file string, value int) error {
		return os.WriteFile(filepath.Join(dir, file), []byte(strconv.Itoa(value)), 0)
	}
	undo = func() error {
		_ = write(root, "cgroup.procs", p.Pid()) // it may have exited
		return os.Remove(dir)
	}
	const periodMicros = 100_000 // the kernel's default
	err = errors.Join(os.Mkdir(dir, 0o755), write(dir, file, percent*periodMicros/100),
		write(dir, "cgroup.procs", p.Pid()))
	if err != nil {
		return nil, errors.Join(err, undo())
	}
	return undo, nil
}
