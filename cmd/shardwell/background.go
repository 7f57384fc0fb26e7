package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/api/control"
)

const (
	// envBackground marks the child process of "mount --background", whose descriptor 3 is a pipe
	// to the parent.
	envBackground = "_SHARDWELL_BACKGROUND"
	// startPollInterval is how often a command checks on a node that another command is starting.
	startPollInterval = 100 * time.Millisecond
)

// inheritReadyPipe returns the pipe to the parent in a background process, and nil otherwise.
func inheritReadyPipe() *os.File {
	if os.Getenv(envBackground) == "" {
		return nil
	}
	unix.CloseOnExec(3)
	return os.NewFile(3, "ready pipe")
}

// inBackground mounts through the running node, or else runs "shardwell args..." as a daemon.
//
// The daemon inherits a lock on its log file and holds it until it exits. Concurrent commands
// therefore start only one node, and wait for a stopping node to release its cache directory.
func (m *mounter) inBackground(ctx context.Context, args []string) error {
	for {
		if err := m.throughNode(ctx); !errors.Is(err, control.ErrNoNode) {
			return err
		}
		log, err := lockLog(m.cfg.ControlSocket + ".log")
		if err == nil {
			return errors.Join(m.spawn(ctx, args, log), log.Close())
		}
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return fmt.Errorf("create log file: %w: set --control-socket to a writable location", err)
		}
		select {
		case <-time.After(startPollInterval):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// lockLog opens, locks and truncates path. The error is EWOULDBLOCK if it is already locked.
func lockLog(path string) (*os.File, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_APPEND|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return nil, err
	}
	if err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
		err = f.Truncate(0)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// spawn starts the daemon, waits until it has mounted or exited, and prints its output so far.
func (m *mounter) spawn(ctx context.Context, args []string, log *os.File) error {
	executable, err := os.Executable()
	if err != nil {
		return err
	}
	ready, childEnd, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ready.Close()
	child := &exec.Cmd{
		Path: executable, Args: append([]string{"shardwell"}, args...), Env: append(os.Environ(), envBackground+"=1"),
		Stderr: log, ExtraFiles: []*os.File{childEnd}, SysProcAttr: &syscall.SysProcAttr{Setsid: true},
	}
	if err := errors.Join(child.Start(), childEnd.Close()); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = child.Process.Signal(syscall.SIGTERM) })()
	n, _ := ready.Read(make([]byte, 1))
	_, _ = io.Copy(m.s.err, io.NewSectionReader(log, 0, 1<<20))
	if n == 1 && ctx.Err() == nil {
		fmt.Fprintf(m.s.err, "serving in the background (pid %d, log %s)\n", child.Process.Pid, log.Name())
		return nil
	}
	err = child.Wait()
	if code := child.ProcessState.ExitCode(); code > 0 {
		return reportedError(code)
	}
	return fmt.Errorf("background node stopped: %w", errors.Join(err, ctx.Err()))
}
