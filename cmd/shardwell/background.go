package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/api/control"
)

// startPollInterval is how often a command checks on a node that another command is starting.
const startPollInterval = 100 * time.Millisecond

// A background node writes one of these bytes to its parent. After any other failure, it writes nothing.
const (
	outcomeMounted byte = iota + 1
	outcomeNotYet       // see mounter.mayWorkLater
)

// errNotYet is the failure of a background node that has printed its error and reported outcomeNotYet.
var errNotYet = fmt.Errorf("%w", reportedError(exitFailed))

// runRole runs this process as the background process that envRole names.
func (m *mounter) runRole(ctx context.Context, role string) error {
	if err := m.detach(); err != nil {
		return err
	}
	if role == roleRenewer {
		return m.runRenewer(ctx)
	}
	const readyFD = 3
	unix.CloseOnExec(readyFD)
	ready := os.NewFile(readyFD, "ready pipe")
	err := m.inForeground(ctx, ready)
	if m.mayWorkLater(err) {
		_, _ = ready.Write([]byte{outcomeNotYet}) // fails if the parent has gone
	}
	return err
}

// inBackground mounts through the running node, or else starts one as a daemon.
//
// The daemon inherits a lock on its log file and holds it until it exits. Concurrent commands
// therefore start only one node, and wait for a stopping node to release its cache directory.
func (m *mounter) inBackground(ctx context.Context) error {
	for {
		if err := m.throughNode(ctx); !errors.Is(err, control.ErrNoNode) {
			return err
		}
		if err := checkNotService(m.cfg.ControlSocket); err != nil {
			return err
		}
		log, err := lockLog(m.cfg.ControlSocket + ".log")
		if err == nil {
			return errors.Join(m.spawn(ctx, log), log.Close())
		}
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return fmt.Errorf("create log file: %w: set --control-socket to a writable location", err)
		}
		if backoff.Sleep(ctx, startPollInterval) != nil {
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
	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err == nil {
		err = f.Truncate(0)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// spawn starts the daemon, waits until it has mounted or exited, and prints its output so far.
func (m *mounter) spawn(ctx context.Context, log *os.File) error {
	child, err := m.backgroundCommand(roleNode, log)
	if err != nil {
		return err
	}
	ready, childEnd, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ready.Close()
	child.ExtraFiles = []*os.File{childEnd}
	if err := errors.Join(child.Start(), childEnd.Close()); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = child.Process.Signal(syscall.SIGTERM) })()
	var outcome [1]byte
	_, _ = ready.Read(outcome[:]) // stays zero if the child exits first
	printLog := func() { _, _ = io.Copy(m.s.err, io.NewSectionReader(log, 0, 1<<20)) }
	if outcome[0] == outcomeMounted && ctx.Err() == nil {
		printLog()
		fmt.Fprintf(m.s.err, "serving in the background (pid %d, log %s)\n", child.Process.Pid, log.Name())
		return nil
	}
	err = child.Wait()
	printLog()
	switch code := child.ProcessState.ExitCode(); {
	case outcome[0] == outcomeNotYet:
		return errNotYet
	case code > 0:
		return reportedError(code)
	}
	return fmt.Errorf("background node stopped: %w", errors.Join(err, ctx.Err()))
}
