package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/node"
	"github.com/shardwell/shardwell/objstore"
)

// Process exit codes.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitPartial     = 3
	exitDrained     = 4   // the systemd unit does not restart the node
	exitInterrupted = 130 // 128 + SIGINT
)

// A usageError reports an invalid command line.
type usageError struct{ text string }

func (e usageError) Error() string { return e.text }

func usagef(format string, args ...any) error { return usageError{fmt.Sprintf(format, args...)} }

// A partialError reports that only some of the work succeeded.
type partialError struct{ error }

// A reportedError is the exit code of a failure that has already been printed.
type reportedError int

func (reportedError) Error() string { return "" }

// A stopSignal is the cause of a cancellation by a signal.
type stopSignal struct{ os.Signal }

func (s stopSignal) Error() string { return s.String() }

// Is makes a stopSignal match [context.Canceled].
func (s stopSignal) Is(target error) bool { return target == context.Canceled }

// exitCode maps err to an exit code.
func exitCode(ctx context.Context, err error) int {
	var usage usageError
	var cfg *config.Error
	var reported reportedError
	var some partialError
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, &reported):
		return int(reported)
	case errors.As(err, &usage), errors.As(err, &cfg), errors.Is(err, control.ErrUsage):
		return exitUsage
	case ctx.Err() != nil && errors.Is(err, context.Canceled):
		return exitInterrupted
	case errors.As(err, &some):
		return exitPartial
	case errors.Is(err, node.ErrDrained):
		return exitDrained
	}
	return exitFailed
}

// advice holds the remedy for each class of error.
var advice = [...]struct {
	class error
	do    string
}{
	{objstore.ErrNoBucket, "check the bucket name, --endpoint and --region"},
	{objstore.ErrPermission, "grant s3:ListBucket and s3:GetObject, or use other credentials"},
	{objstore.ErrCredentials, "see docs/guides/credentials.md"},
	{objstore.ErrClockSkew, "synchronize the system clock"},
	{objstore.ErrNotExist, "check the URI"},
	{objstore.ErrThrottled, "try again later, or lower --max-origin-rate"},
	{control.ErrUnreachable, "check --endpoint, --proxy and --ca-file, and that the origin is up"},
	{control.ErrUnresponsive, "its process is frozen, overloaded or still starting; see its log, or restart it"},
	{control.ErrNoNode, "start one with `shardwell node`, or set --control-socket"},
}

// explain returns err's message followed by a remedy, unless it already has one.
func explain(err error) string {
	text := err.Error()
	var usage usageError
	var cfg *config.Error
	if errors.As(err, &usage) || errors.As(err, &cfg) {
		return text
	}
	if strings.HasSuffix(text, syscall.EADDRINUSE.Error()) { // memberlist does not wrap errors
		return text + ": choose another --bind"
	}
	if strings.Contains(text, "origin directory") && errors.Is(err, objstore.ErrNoBucket) {
		return text + ": check the path, and that it is mounted on this machine"
	}
	if strings.Contains(text, "hf://") { // Hub errors include their remedy
		return text
	}
	err = control.Classify(err)
	if errors.Is(err, control.ErrNoNode) {
		if socket, configured := serviceSocket(); configured && strings.HasSuffix(text, " "+socket) {
			return errServiceDown.Error() + ": " + serviceRemedy
		}
	}
	isWrite := strings.Contains(text, "cannot write to ") && !strings.Contains(text, " s3://")
	if errors.Is(err, objstore.ErrPermission) && (isWrite || strings.Contains(text, ": grant ")) {
		return text // the advice is for reads from S3
	}
	for _, a := range advice {
		if errors.Is(err, a.class) && !strings.Contains(text, a.do) {
			return text + ": " + a.do
		}
	}
	return text
}

// oneLine collapses white space and replaces control characters in untrusted text.
func oneLine(s string) string {
	s = strings.Join(strings.Fields(s), " ")
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0x7f {
			return '?'
		}
		return r
	}, s)
}
