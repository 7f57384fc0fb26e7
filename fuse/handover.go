package fuse

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/kernel"
)

// AwaitUploads prepares a writable mount for Suspend by waiting for its running uploads; see
// [writable.FS.AwaitUploads]. For a read-only mount it does nothing. If ctx is done first, the error wraps ctx.Err().
func (s *Session) AwaitUploads(ctx context.Context) error {
	if f, ok := s.fs.(*writableFS); ok {
		_ = f.AwaitLogs(ctx, 0) // the machine may be shutting down; otherwise the next process tries again
		return f.AwaitUploads(ctx)
	}
	return nil
}

// AwaitLogs waits until a writable mount has stored its log files. Unlike other files, a log file may still be unstored
// after close has returned. AwaitLogs tolerates failing uploads for the duration grace, and then returns an error. It
// also fails if ctx is done. The mount keeps retrying in either case.
func (s *Session) AwaitLogs(ctx context.Context, grace time.Duration) error {
	if f, ok := s.fs.(*writableFS); ok {
		return f.AwaitLogs(ctx, grace)
	}
	return nil
}

// Drain prepares a writable mount for unmounting by waiting until its changed files are stored; see
// [writable.FS.Drain]. For a read-only mount it does nothing. If ctx is done first, the error names the unfinished
// work.
func (s *Session) Drain(ctx context.Context) error {
	if f, ok := s.fs.(*writableFS); ok && !s.Served() {
		return f.Drain(ctx)
	}
	return nil
}

// Suspend makes Run return without unmounting. As long as a duplicate of the /dev/fuse descriptor stays open, users of
// the mount block until another Session calls Adopt. Suspend fails if Run has not started. If ctx is done first,
// Suspend returns ctx.Err(), but the session still stops.
func (s *Session) Suspend(ctx context.Context) error {
	select {
	case <-s.started:
	default:
		return fmt.Errorf("suspend %s: not running", s.cfg.URI)
	}
	s.conn.Suspend()
	select {
	case <-s.stopped:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// LogFile returns the directory log, or nil if it is entirely in Config.State.
// The file remains owned by the session.
func (s *Session) LogFile() *os.File {
	if f, ok := s.fs.(*fileSystem); ok {
		return f.store.File()
	}
	return nil
}

// Device returns a duplicate of the mount's /dev/fuse descriptor. It fails like
// [kernel.Conn.Device].
func (s *Session) Device() (*os.File, error) { return s.conn.Device() }

// DeviceNumber returns the mount's device as "major:minor".
func (s *Session) DeviceNumber() string { return s.device }

// Adopt takes over the mount on dir, whose previous server must have stopped. dev is the mount's /dev/fuse descriptor.
// device is the previous session's [Session.DeviceNumber], or "" if unknown.
//
// Adopt fails if Config.Resume is not set or the session is already mounted. In those two cases the caller still owns
// dev. Otherwise Adopt takes ownership of it.
func (s *Session) Adopt(dev *os.File, dir, device string) error {
	if !s.cfg.Resume || s.Dir() != "" {
		return fmt.Errorf("adopt %s: session is not resumed or already mounted", dir)
	}
	fd, err := ownDevice(dev)
	if err != nil {
		return fmt.Errorf("adopt %s: %w", dir, err)
	}
	if s.cfg.User == nil {
		dir = Canonical(dir)
	}
	s.attach(fd, dir, device)
	s.adopted = true
	return nil
}

// CheckResume returns an error if a Session with cfg could not resume from state and logFile. It modifies neither, so
// it is safe to call while the previous server is still using them.
func CheckResume(cfg Config, state *handover.Area, logFile *os.File) error {
	cfg.setDefaults()
	err := kernel.CheckResume(state, cfg.NoPassthrough, cfg.Writable)
	if err == nil && logFile != nil && !state.SpillMoved() {
		logErr := dirlog.Readable(logFile, cfg.logIdentity())
		if errors.Is(logErr, dirlog.ErrMismatch) { // an unreadable log is replaced
			err = logErr
		}
	}
	if err != nil {
		return fmt.Errorf("resume %s: %w", cfg.URI, err)
	}
	return nil
}
