package main

import (
	"os/exec"
	"runtime"
	"sync"
)

// A launcher starts processes from one long-lived thread. The kernel sends Pdeathsig when the
// parent thread exits, and the Go runtime may end other threads at any time.
type launcher struct {
	jobs chan func()
	once sync.Once
	done sync.WaitGroup
}

func newLauncher() *launcher {
	w := &launcher{jobs: make(chan func())}
	w.done.Go(func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		for job := range w.jobs {
			job()
		}
	})
	return w
}

func (w *launcher) start(cmd *exec.Cmd) error {
	result := make(chan error, 1)
	w.jobs <- func() { result <- cmd.Start() }
	return <-result
}

// stop releases the thread. It may be called more than once.
func (w *launcher) stop() {
	w.once.Do(func() { close(w.jobs) })
	w.done.Wait()
}
