package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/objstore/s3/s3server"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"shardwell": main})
}

// TestScripts runs testdata/*.txtar, which may use these commands in addition to
// those of testscript:
//
//	origin PREFIX=FILE...   an S3 server with the bucket "data"; sets $ENDPOINT
//	keeper SOCKET           a keeper
//	free-port NAME          sets $NAME to a free address on loopback
//	ready SOCKET            waits until a node is listening
//	mounted PATTERN         waits for a mount on a matching directory
//	code N PROGRAM ARGS...  runs a program and checks its exit code
//
// The condition [mounts] holds if FUSE mounts are possible.
func TestScripts(t *testing.T) {
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata",
		RequireExplicitExec: true,
		Setup:               setupScript,
		Condition:           condition,
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"origin":    cmdOrigin,
			"keeper":    cmdKeeper,
			"free-port": cmdFreePort,
			"ready":     cmdReady,
			"mounted":   cmdMounted,
			"code":      cmdCode,
		},
	})
}

func setupScript(e *testscript.Env) error {
	// The work directory's path is too long for a socket.
	short, err := os.MkdirTemp("", "sw")
	if err != nil {
		return err
	}
	e.Setenv("RUN", short)
	e.Setenv("HOME", e.WorkDir)
	e.Setenv("SHARDWELL_CONTROL_SOCKET", filepath.Join(short, "c.sock"))
	e.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	e.Defer(func() {
		for _, root := range []string{e.WorkDir, short} {
			unmountAll(root)
		}
		_ = os.RemoveAll(short)
	})
	return nil
}

// unmountAll removes the mounts that a failed script left under root.
func unmountAll(root string) {
	all, _ := fuse.Mounts()
	for _, m := range all {
		if strings.HasPrefix(m.Dir, root+"/") {
			_ = unix.Unmount(m.Dir, unix.MNT_DETACH)
		}
	}
}

// cmdCode runs a program and checks its exit code.
func cmdCode(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: code N program [args...]")
	}
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	err = ts.Exec(args[1], args[2:]...)
	got := 0
	var exit interface{ ExitCode() int }
	if errors.As(err, &exit) {
		got = exit.ExitCode()
	} else {
		ts.Check(err)
	}
	if got != want {
		ts.Fatalf("exit code %d, want %d", got, want)
	}
}

func cmdOrigin(ts *testscript.TestScript, neg bool, args []string) {
	dir, err := os.MkdirTemp(ts.MkAbs("."), "origin-files")
	ts.Check(err)
	s, err := s3server.New(s3server.Config{Dir: dir, Buckets: []string{"data"}})
	ts.Check(err)
	for _, a := range args {
		key, file, _ := strings.Cut(a, "=")
		_, err := s.Put("data", key, ts.MkAbs(file))
		ts.Check(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	ts.Defer(func() {
		cancel()
		<-done
	})
	ts.Setenv("ENDPOINT", s.URL())
}

func cmdKeeper(ts *testscript.TestScript, neg bool, args []string) {
	l, err := handover.Listen(args[0])
	ts.Check(err)
	k := &handover.Keeper{ReconnectTimeout: time.Minute, ServeTimeout: time.Minute, Logf: func(string, ...any) {}}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- k.Run(ctx, l) }()
	ts.Defer(func() {
		cancel()
		<-done
	})
}

func cmdFreePort(ts *testscript.TestScript, neg bool, args []string) {
	for _, name := range args {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		ts.Check(err)
		defer l.Close() // keep it open so that the ports are distinct
		ts.Setenv(name, l.Addr().String())
	}
}

const readyTimeout = 2 * time.Minute // nodes start slowly on a loaded machine

func cmdReady(ts *testscript.TestScript, neg bool, args []string) {
	socket := ts.Getenv("SHARDWELL_CONTROL_SOCKET")
	if len(args) > 0 {
		socket = args[0]
	}
	await(ts, func() error {
		c, err := net.Dial("unix", socket)
		if err == nil {
			_ = c.Close()
		}
		return err
	})
}

// cmdMounted waits for a mount on a directory that matches a pattern.
func cmdMounted(ts *testscript.TestScript, neg bool, args []string) {
	pattern := ts.MkAbs(args[0])
	await(ts, func() error {
		all, err := fuse.Mounts()
		for _, m := range all {
			if ok, _ := filepath.Match(pattern, m.Dir); ok {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("nothing is mounted on %s", pattern))
	})
}

// await polls until check succeeds.
func await(ts *testscript.TestScript, check func() error) {
	deadline := time.NewTimer(readyTimeout)
	tick := time.NewTicker(10 * time.Millisecond)
	defer deadline.Stop()
	defer tick.Stop()
	for {
		err := check()
		if err == nil {
			return
		}
		select {
		case <-tick.C:
		case <-deadline.C:
			ts.Fatalf("not within %v: %v", readyTimeout, err)
		}
	}
}

// condition implements [mounts], which holds if the test can mount FUSE file systems. It always
// holds in CI, so that no script is skipped there.
func condition(name string) (bool, error) {
	if name != "mounts" {
		return false, fmt.Errorf("unknown condition %q", name)
	}
	if os.Getenv("CI") == "true" {
		return true, nil
	}
	f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		return false, nil
	}
	return os.Geteuid() == 0, f.Close()
}
