package fuse

import (
	"context"
	"errors"
	"log/slog"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore"
)

// toErrno maps an error to the number that the kernel receives.
func toErrno(err error) syscall.Errno {
	switch {
	case err == nil:
		return 0
	case errors.Is(err, objstore.ErrNoVerdict): // only the store can deny access
		return syscall.EIO
	case errors.Is(err, objstore.ErrNotExist), errors.Is(err, objstore.ErrNoBucket):
		return syscall.ENOENT
	case errors.Is(err, objstore.ErrChanged):
		return syscall.ESTALE
	case errors.Is(err, objstore.ErrPermission), errors.Is(err, objstore.ErrCredentials):
		return syscall.EACCES
	case errors.Is(err, context.Canceled):
		return syscall.EINTR
	case errors.Is(err, syscall.ENFILE):
		return syscall.ENFILE
	case errors.Is(err, budget.ErrExhausted) && errors.Is(err, syscall.ENOSPC):
		return syscall.ENOSPC
	case errors.Is(err, budget.ErrExhausted):
		return syscall.ENOMEM
	}
	// A wrapped number comes from a disk or the network and would mislead the caller.
	if errno, ok := err.(syscall.Errno); ok {
		return errno
	}
	return syscall.EIO
}

// readErrno is toErrno for an open file, which is stale if its object was deleted.
func readErrno(err error) syscall.Errno {
	if errno := toErrno(err); errno != syscall.ENOENT {
		return errno
	}
	return syscall.ESTALE
}

// logsPerSecond limits an errorLog, since an outage can fail every request.
const logsPerSecond = 10

// An errorLog logs failed requests at a limited rate.
type errorLog struct {
	log   *slog.Logger
	limit *rate.Limiter
	stats *Stats
}

func newErrorLog(log *slog.Logger, stats *Stats) errorLog {
	return errorLog{log, rate.NewLimiter(logsPerSecond, logsPerSecond), stats}
}

// report returns errno as a status and logs err unless it is routine.
func (l errorLog) report(errno syscall.Errno, err error, op, object string) gofuse.Status {
	if errors.Is(err, objstore.ErrCredentials) {
		l.stats.CredentialsFailedAt.Store(time.Now().UnixNano())
	}
	if errno != 0 && errno != syscall.ENOENT && errno != syscall.EINTR {
		l.warn(op+" failed", "object", object, "errno", errno.Error(), "error", err)
	}
	return gofuse.Status(errno)
}

func (l errorLog) warn(msg string, args ...any) {
	if l.limit.Allow() {
		l.log.Warn(msg, args...)
	}
}
