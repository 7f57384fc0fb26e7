package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// TestSignals sends signal sequences to a command that never returns.
func TestSignals(t *testing.T) {
	type sent struct {
		sig   os.Signal
		after time.Duration
	}
	const timeout = 10 * shutdownTimeout
	for name, c := range map[string]struct {
		row  []sent
		when time.Duration // from the first signal to the forced exit
		code int
	}{
		"one SIGTERM":                      {[]sent{{syscall.SIGTERM, 0}}, shutdownTimeout, exitFailed},
		"repeated SIGTERM":                 {[]sent{{syscall.SIGTERM, 0}, {syscall.SIGTERM, 0}, {syscall.SIGTERM, 5 * time.Second}}, shutdownTimeout, exitFailed},
		"one SIGINT":                       {[]sent{{syscall.SIGINT, 0}}, shutdownTimeout, exitFailed},
		"SIGINT twice at once":             {[]sent{{syscall.SIGINT, 0}, {syscall.SIGINT, interruptDebounce / 2}}, shutdownTimeout, exitFailed},
		"second SIGINT after the debounce": {[]sent{{syscall.SIGINT, 0}, {syscall.SIGINT, interruptDebounce}}, interruptDebounce, exitInterrupted},
		"third SIGINT after the debounce":  {[]sent{{syscall.SIGINT, 0}, {syscall.SIGINT, 1}, {syscall.SIGINT, 2 * interruptDebounce}}, 2*interruptDebounce + 1, exitInterrupted},
		"SIGTERM, then one SIGINT":         {[]sent{{syscall.SIGTERM, 0}, {syscall.SIGINT, 5 * time.Second}}, shutdownTimeout, exitFailed},
		"SIGINT, then SIGTERM":             {[]sent{{syscall.SIGINT, 0}, {syscall.SIGTERM, 5 * time.Second}}, shutdownTimeout, exitFailed},
		"the terminal is closed":           {[]sent{{syscall.SIGHUP, 0}}, shutdownTimeout, exitFailed},
		"SIGTERM, then SIGINT, twice":      {[]sent{{syscall.SIGTERM, 0}, {syscall.SIGINT, time.Second}, {syscall.SIGINT, interruptDebounce}}, time.Second + interruptDebounce, exitInterrupted},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				signals := make(chan os.Signal)
				forced := make(chan int, 1)
				ctx, cancel := context.WithCancelCause(t.Context())
				done, ended := make(chan struct{}), make(chan struct{})
				go func() {
					defer close(ended)
					stopper{signals, cancel, func(code int, _ string) { forced <- code }}.run(done)
				}()
				var began time.Time
				for _, s := range c.row {
					time.Sleep(s.after)
					if began.IsZero() {
						began = time.Now()
					}
					signals <- s.sig
				}
				select {
				case code := <-forced:
					if took := time.Since(began); took != c.when || code != c.code {
						t.Errorf("forced after %v with %d, want %v and %d", took, code, c.when, c.code)
					}
				case <-time.After(timeout):
					t.Error("never forced")
				}
				if cause := context.Cause(ctx); !errors.Is(cause, context.Canceled) || cause.Error() != c.row[0].sig.String() {
					t.Errorf("the context ended with %v", cause)
				}
				close(done)
				<-ended
			})
		})
	}
}

func TestCleanExitIsNotForced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		signals, done := make(chan os.Signal, 1), make(chan struct{})
		signals <- syscall.SIGTERM
		ctx, cancel := context.WithCancelCause(t.Context())
		go stopper{signals, cancel, func(int, string) { t.Error("forced") }}.run(done)
		<-ctx.Done()
		close(done)
		time.Sleep(2 * shutdownTimeout)
	})
}

func TestRemovedExitHookDoesNotRun(t *testing.T) {
	var l exitHooks
	var did []string
	l.add(func() { did = append(did, "a") })
	l.add(func() { did = append(did, "b") })()
	l.run()
	if fmt.Sprint(did) != "[a]" {
		t.Errorf("done: %v", did)
	}
	(*exitHooks)(nil).add(func() {})()
}

// A foreground mount must exit cleanly under repeated SIGTERM at any stage of its start-up.
func TestRepeatedSignalsLeaveNoMount(t *testing.T) {
	machinetest.Need(t, machinetest.FUSE)
	origin, err := s3test.New(s3test.Config{Dir: t.TempDir(), Buckets: []string{"data"}})
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, []byte("hello"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := origin.Put("data", "k", file); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- origin.Run(ctx) }()
	defer func() {
		cancel()
		<-served
	}()
	const maxLines = 60
	for line := range maxLines {
		if !storm(t, origin.URL(), line) {
			if line < 3 {
				t.Errorf("only %d lines in the log of a node", line)
			}
			return
		}
	}
}

// storm starts a mount and sends SIGTERM repeatedly once the given log line appears. It returns
// false if start-up finished first.
func storm(t *testing.T, endpoint string, line int) bool {
	t.Helper()
	dir, err := os.MkdirTemp("", "sw") // socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	defer unmountAll(dir)
	mnt := filepath.Join(dir, "mnt")
	if err := os.Mkdir(mnt, 0o700); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("shardwell", "mount", "s3://data/", mnt, "--foreground", "--log-level", "debug", "--cache-dir", filepath.Join(dir, "cache"),
		"--bind", "127.0.0.1:0", "--peer-bind", "127.0.0.1:0", "--metrics-bind", "off", "--control-socket", filepath.Join(dir, "c.sock"),
		"--endpoint", endpoint, "--region", "us-east-1", "--anonymous")
	stderr, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	log, reached, mounted := "", false, false
	lines := bufio.NewScanner(stderr)
	for n := 0; !reached && lines.Scan(); n++ {
		log += lines.Text() + "\n"
		mounted = mounted || lines.Text() == "press Ctrl-C to unmount"
		reached = n == line || mounted
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for lines.Scan() {
			log += lines.Text() + "\n"
		}
	}()
	again := time.NewTicker(time.Millisecond)
	defer again.Stop()
	for sending := true; sending; {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		select {
		case <-ended: // the process closed standard error
			sending = false
		case <-again.C:
		}
	}
	err = cmd.Wait()
	var exit *exec.ExitError
	if errors.As(err, &exit) && !exit.Exited() {
		t.Errorf("signal at log line %d: %v; log:\n%s", line, err, log)
	}
	if e, ok, _ := fuse.FindMount(mnt); ok {
		t.Errorf("signal at log line %d: left %v behind; log:\n%s", line, e, log)
	}
	return !mounted
}
