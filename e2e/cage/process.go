package cage

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// A Command describes a process to run on a host.
type Command struct {
	Name string // the log file is HOST-NAME.log
	Args []string
	Env  []string // appended to the current environment
	// Cgroup is the directory of the process's cgroup. If empty, the cgroup is inherited.
	Cgroup string
}

// A Process is a process on a [Host]. Its output is written to the file Log.
type Process struct {
	Log string

	cmd  *exec.Cmd
	done chan struct{} // closed when Wait returns
	err  error         // result of Wait
}

// spawns runs functions on one permanent thread, because PDEATHSIG kills a child when the thread
// that started it exits.
var spawns = sync.OnceValue(func() chan func() {
	ch := make(chan func())
	go func() {
		runtime.LockOSThread()
		for f := range ch {
			f()
		}
	}()
	return ch
})

// Start starts a command on the host and appends its output to the log.
func (h *Host) Start(c Command) (*Process, error) {
	p := &Process{Log: filepath.Join(h.cage.Dir, h.Name+"-"+c.Name+".log"), done: make(chan struct{})}
	log, err := os.OpenFile(p.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, fmt.Errorf("cage: %w", err)
	}
	defer log.Close()
	args := c.Args
	if c.Cgroup != "" { // join before the program reads its limits
		args = append([]string{"/bin/sh", "-c", `echo $$ >"$0" && exec "$@"`, filepath.Join(c.Cgroup, "cgroup.procs")}, args...)
	}
	p.cmd = exec.Command(args[0], args[1:]...)
	p.cmd.Env = append(os.Environ(), c.Env...)
	p.cmd.Stdout, p.cmd.Stderr = log, log
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	started := make(chan error, 1)
	spawns() <- func() {
		home, err := enter(h.NS)
		if err != nil {
			started <- err
			return
		}
		err = p.cmd.Start()
		if back := leave(home); back != nil {
			panic(back) // later processes would start in the wrong namespace
		}
		started <- err
	}
	if err := <-started; err != nil {
		return nil, fmt.Errorf("cage: host %s: start %s: %w", h.Name, c.Args[0], err)
	}
	go func() {
		p.err = p.cmd.Wait()
		close(p.done)
	}()
	h.mu.Lock()
	h.procs = append(h.procs, p)
	h.mu.Unlock()
	return p, nil
}

// stopAll kills the host's processes and waits for them to exit.
func (h *Host) stopAll() error {
	h.mu.Lock()
	procs := h.procs
	h.procs = nil
	h.mu.Unlock()
	var errs []error
	for _, p := range procs {
		if err := p.Kill(); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// Pid returns the process ID.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Done returns a channel that is closed when the process exits.
func (p *Process) Done() <-chan struct{} { return p.done }

// Running reports whether the process is still running.
func (p *Process) Running() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// Signal sends a signal. It returns nil if the process has exited.
func (p *Process) Signal(s syscall.Signal) error {
	if !p.Running() {
		return nil
	}
	if err := p.cmd.Process.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}

// killWait limits the wait for a killed process, which may be blocked in the kernel.
const killWait = 10 * time.Second

// Kill sends SIGKILL to the process group and waits for the process.
func (p *Process) Kill() error {
	if p.Running() {
		_ = syscall.Kill(-p.Pid(), syscall.SIGKILL)
	}
	_, err := p.Wait(killWait)
	return err
}

// Stop sends SIGTERM, waits up to d and returns the exit code.
func (p *Process) Stop(d time.Duration) (int, error) {
	if err := p.Signal(syscall.SIGTERM); err != nil {
		return -1, err
	}
	return p.Wait(d)
}

// Wait waits up to d and returns the exit code, or -1 if a signal ended the process.
func (p *Process) Wait(d time.Duration) (int, error) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-p.done:
		return p.cmd.ProcessState.ExitCode(), nil
	case <-t.C:
		return -1, fmt.Errorf("cage: process %d (%s) did not exit within %v", p.Pid(), p.cmd.Path, d)
	}
}

// Output returns the contents of the log.
func (p *Process) Output() string {
	data, _ := os.ReadFile(p.Log)
	return string(data)
}

// clockTicks is USER_HZ, which is 100 on all Linux ports of Go.
const clockTicks = 100

// CPU returns the CPU time used, with a resolution of 10 ms.
func (p *Process) CPU() (time.Duration, error) {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", p.Pid()))
	if err != nil {
		return 0, fmt.Errorf("cage: %w", err)
	}
	// The command name is in parentheses and may contain spaces.
	f := bytes.Fields(data[bytes.LastIndexByte(data, ')')+1:])
	if len(f) < 13 {
		return 0, fmt.Errorf("cage: process %d: short stat", p.Pid())
	}
	user, err1 := strconv.ParseInt(string(f[11]), 10, 64)
	system, err2 := strconv.ParseInt(string(f[12]), 10, 64)
	return time.Duration(user+system) * (time.Second / clockTicks), errors.Join(err1, err2)
}

// FinalCPU waits until the process has exited, and returns the CPU time that it has used.
func (p *Process) FinalCPU() time.Duration {
	<-p.done
	return p.cmd.ProcessState.UserTime() + p.cmd.ProcessState.SystemTime()
}

// Memory returns the current and peak resident set size in bytes.
func (p *Process) Memory() (now, peak int64, err error) {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid()))
	if err != nil {
		return 0, 0, fmt.Errorf("cage: %w", err)
	}
	for line := range strings.Lines(string(data)) {
		f := strings.Fields(line)
		if len(f) < 2 {
			continue
		}
		kib, _ := strconv.ParseInt(f[1], 10, 64)
		switch f[0] {
		case "VmRSS:":
			now = kib << 10
		case "VmHWM:":
			peak = kib << 10
		}
	}
	return now, peak, nil
}

// AnonymousMemory returns the resident bytes that no disk file backs, including shared memory.
func (p *Process) AnonymousMemory() (int64, error) {
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid()))
	if err != nil {
		return 0, fmt.Errorf("cage: %w", err)
	}
	var total int64
	for line := range strings.Lines(string(data)) {
		f := strings.Fields(line)
		if len(f) > 1 && (f[0] == "RssAnon:" || f[0] == "RssShmem:") {
			kib, _ := strconv.ParseInt(f[1], 10, 64)
			total += kib << 10
		}
	}
	return total, nil
}

// OpenFiles returns the number of open file descriptors.
func (p *Process) OpenFiles() (int, error) {
	entries, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.Pid()))
	return len(entries), err
}
