package main

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"shardwell": main, "mount.shardwell": main})
}

// TestScripts runs testdata/*.txtar, which may use these commands in addition to
// those of testscript:
//
//	origin PREFIX=FILE...   an S3 server with the bucket "data"; sets $ENDPOINT and $TLS_ENDPOINT
//	eventually PROGRAM...   runs a program until it succeeds
//	keeper SOCKET           a keeper
//	free-port NAME          sets $NAME to a free address on loopback
//	ready SOCKET            waits until a node is listening
//	mounted PATTERN         waits for a mount on a matching directory
//	code N PROGRAM ARGS...  runs a program and checks its exit code
//
// The condition [mounts] holds if FUSE mounts are possible. Read mounted files with "exec cmp": the built-in cmp opens
// them in this process, whose children then keep the mount busy until they exec.
func TestScripts(t *testing.T) { runScripts(t, "testdata") }

func runScripts(t *testing.T, dir string) {
	testscript.Run(t, testscript.Params{
		Dir:                 dir,
		RequireExplicitExec: true,
		Setup:               setupScript,
		Condition:           condition,
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"origin":     cmdOrigin,
			"keeper":     cmdKeeper,
			"free-port":  cmdFreePort,
			"ready":      cmdReady,
			"mounted":    cmdMounted,
			"code":       cmdCode,
			"eventually": cmdEventually,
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
	e.Setenv("SHARDWELL_MIN_FREE", "1Mi") // by default, a nearly full disk caches nothing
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

func cmdEventually(ts *testscript.TestScript, neg bool, args []string) {
	await(ts, func() error { return ts.Exec(args[0], args[1:]...) })
}

// requireHeader refuses the requests whose host and headers do not match the regular expression in
// file. It also accepts virtual-hosted requests for the bucket "data".
func requireHeader(file string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		pattern, _ := os.ReadFile(file) // without the file, all requests match
		if ok, _ := regexp.MatchString(strings.TrimSpace(string(pattern)), fmt.Sprint(r.Host, r.Header)); !ok {
			w.WriteHeader(http.StatusForbidden)
			fmt.Fprint(w, "<Error><Code>AccessDenied</Code></Error>")
			return
		}
		if strings.HasPrefix(r.Host, "data.") {
			r.URL.Path = "/data" + r.URL.Path
		}
		next.ServeHTTP(w, r)
	})
}

// cmdOrigin listens on $ORIGIN_ADDR if that is set, and applies requireHeader with the file that
// $ORIGIN_REQUIRES names. It writes the certificate of $TLS_ENDPOINT to $RUN/ca.pem.
func cmdOrigin(ts *testscript.TestScript, neg bool, args []string) {
	dir, err := os.MkdirTemp(ts.MkAbs("."), "origin-files")
	ts.Check(err)
	var handler http.Handler
	s, err := s3test.New(s3test.Config{Dir: dir, Buckets: []string{"data"}, Addr: ts.Getenv("ORIGIN_ADDR"),
		Wrap: func(next http.Handler) http.Handler {
			handler = requireHeader(ts.MkAbs(ts.Getenv("ORIGIN_REQUIRES")), next)
			return handler
		}})
	ts.Check(err)
	secure := httptest.NewTLSServer(handler)
	ts.Defer(secure.Close)
	ts.Setenv("TLS_ENDPOINT", secure.URL)
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw})
	ts.Check(os.WriteFile(filepath.Join(ts.Getenv("RUN"), "ca.pem"), certificate, 0o600))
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
		addr, err := machinetest.FreeAddr()
		ts.Check(err)
		ts.Setenv(name, addr)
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
// holds where no test may be skipped.
func condition(name string) (bool, error) {
	if name != "mounts" {
		return false, fmt.Errorf("unknown condition %q", name)
	}
	return machinetest.SkipsFail() || machinetest.FUSE.Try() == nil, nil
}
