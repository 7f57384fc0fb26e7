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

// AwaitUploads prepares a writable mount for Suspend; see [writable.FS.AwaitUploads]. For a read-only
// mount it does nothing. If ctx is done first, the error wraps ctx.Err().
func (s *Session) AwaitUploads(ctx context.Context) error {
	if f, ok := s.fs.(*writableFS); ok {
		_ = f.AwaitLogs(ctx, 0) // the machine may be shutting down; otherwise the next process tries again
		return f.AwaitUploads(ctx)
	}
	return nil
}

// AwaitLogs stores the logs of a writable mount, whose closes may have returned earlier. It fails if ctx is done,
// or if a store is failing after grace. The mount then keeps trying.
func (s *Session) AwaitLogs(ctx context.Context, grace time.Duration) error {
	if f, ok := s.fs.(*writableFS); ok {
		return f.AwaitLogs(ctx, grace)
	}
	return nil
}

// Drain prepares a writable mount for its end; see [writable.FS.Drain]. For a read-only mount it does
// nothing. If ctx is done first, the error names what is unfinished.
func (s *Session) Drain(ctx context.Context) error {
	if f, ok := s.fs.(*writableFS); ok && !s.Served() {
		return f.Drain(ctx)
	}
	return nil
}

// Suspend makes Run return without unmounting. Users of the mount block until
// another Session calls Adopt, provided that a duplicate of the device stays open. It fails if Run
// has not started. If ctx is done first, it returns ctx.Err() and the session still stops.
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

// Adopt takes over the mount on dir, whose previous server must have stopped. It
// requires Config.Resume and takes ownership of dev, the mount's /dev/fuse
// descriptor. device is the previous DeviceNumber, or "" if unknown. It fails, without taking dev,
// if Resume is not set or the session is already mounted.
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

// CheckResume returns an error if a Session with cfg could not resume from state
// and logFile. It modifies neither, so their server may still be running.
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
