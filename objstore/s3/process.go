package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"syscall"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials/processcreds"
	"github.com/google/shlex"

	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// startDir is the directory in which this process started, or "". A relative credential_process is
// found there even after a daemon has changed its working directory.
var startDir, _ = os.Getwd()

// A processProvider is a credential_process command. Unlike the SDK's default, it uses no shell,
// kills the whole process group on timeout, reports stderr, and keeps stdout out of errors.
type processProvider string

func (p processProvider) Retrieve(ctx context.Context) (aws.Credentials, error) {
	args, err := shlex.Split(string(p))
	if err != nil || len(args) == 0 {
		return aws.Credentials{}, errors.New("credential_process is empty or has an unterminated quote")
	}
	var stderr prefixBuffer
	build := processcreds.NewCommandBuilderFunc(func(ctx context.Context) (*exec.Cmd, error) {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		if _, err := os.Stat(startDir); err == nil {
			cmd.Dir = startDir
		}
		cmd.Stderr, cmd.WaitDelay = &stderr, time.Second
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
		return cmd, nil
	})
	keys, err := processcreds.NewProviderCommand(build).Retrieve(ctx)
	var exit *exec.ExitError
	switch {
	case err == nil:
		return keys, nil
	case errors.As(err, &exit):
		return keys, fmt.Errorf("credential_process: %w: %s", exit,
			cmp.Or(httpio.Clip(string(stderr)), "no error output"))
	case errors.Is(err, exec.ErrNotFound), errors.As(err, new(*fs.PathError)):
		return keys, fmt.Errorf("credential_process: %w", err)
	}
	return keys, errors.New("credential_process did not print valid version 1 credentials")
}

// A prefixBuffer keeps the first httpio.MaxMessageBytes written to it.
type prefixBuffer []byte

func (b *prefixBuffer) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), httpio.MaxMessageBytes-len(*b))]...)
	return len(p), nil
}
