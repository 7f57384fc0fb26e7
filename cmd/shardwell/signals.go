package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

const (
	// shutdownTimeout is the time between the first signal and a forced exit. It matches the
	// default grace period of Kubernetes.
	shutdownTimeout = 30 * time.Second
	// interruptDebounce is the period after a SIGINT in which another one counts as a duplicate.
	interruptDebounce = time.Second
)

// A stopper cancels a context at the first signal. It forces an exit after a second SIGINT or after
// shutdownTimeout.
//
// It ignores other repeated signals, which supervisors such as timeout(1) send, because exiting
// during an unmount would leave a stale mount.
type stopper struct {
	signals <-chan os.Signal
	end     context.CancelCauseFunc
	force   func(code int, why string) // exits the process
}

// run handles signals until done is closed.
func (s stopper) run(done <-chan struct{}) {
	var first, firstInt os.Signal
	var forceAfter time.Time
	late := time.NewTimer(shutdownTimeout)
	late.Stop()
	defer late.Stop()
	for {
		select {
		case <-done:
			return
		case <-late.C:
			s.force(exitFailed, fmt.Sprintf("did not stop within %v of %v", shutdownTimeout, first))
			return
		case sig := <-s.signals:
			if first == nil {
				first = sig
				late.Reset(shutdownTimeout)
				s.end(stopSignal{sig})
			}
			switch {
			case sig != os.Interrupt:
			case firstInt == nil:
				firstInt = sig
				forceAfter = time.Now().Add(interruptDebounce)
			case !time.Now().Before(forceAfter):
				s.force(exitInterrupted, "interrupted twice")
				return
			}
		}
	}
}

// interruptible returns a context that SIGINT, SIGTERM or SIGHUP cancels, and a function that
// releases it. The hooks run before a forced exit.
func interruptible(hooks *exitHooks, errs io.Writer) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	if !signal.Ignored(syscall.SIGHUP) { // respect nohup(1)
		signal.Notify(signals, syscall.SIGHUP)
	}
	done := make(chan struct{})
	var ended sync.WaitGroup
	s := stopper{signals: signals, end: cancel, force: func(code int, why string) {
		hooks.run()
		fmt.Fprintf(errs, "shardwell: %s: detached mounts and exited without cleanup\n", why)
		os.Exit(code)
	}}
	ended.Go(func() { s.run(done) })
	return ctx, func() {
		// Keep the handlers installed so that a late signal cannot change the exit code.
		close(done)
		ended.Wait()
		cancel(nil)
	}
}

// exitHooks holds the functions to run before a forced exit.
type exitHooks struct {
	mu    sync.Mutex
	funcs map[*func()]struct{}
}

// add registers f until remove is called. The receiver may be nil.
func (l *exitHooks) add(f func()) (remove func()) {
	if l == nil {
		return func() {}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.funcs == nil {
		l.funcs = make(map[*func()]struct{})
	}
	l.funcs[&f] = struct{}{}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.funcs, &f)
	}
}

func (l *exitHooks) run() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for f := range l.funcs {
		(*f)()
	}
}
