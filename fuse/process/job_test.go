package process

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/machinetest"
)

func TestWorkersBelongToTheJobOfTheirParent(t *testing.T) {
	// The shell waits for a line before it starts a child, which prints its ID and then waits too.
	const report = `read pid rest </proc/self/stat; echo $pid; read end`
	for child, isWorker := range map[string]bool{
		"(" + report + ")":       true,
		"sh -c '" + report + "'": false,
	} {
		cmd := exec.Command("sh", "-c", "read go; "+child+"; true")
		in, _ := cmd.StdinPipe()
		out, _ := cmd.StdoutPipe()
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * clockTick) // start times come from the kernel's clock
		between := time.Now()
		time.Sleep(10 * clockTick)
		fmt.Fprintln(in)
		var id uint32
		if _, err := fmt.Fscan(out, &id); err != nil {
			t.Error(err)
		}
		if start, err := JobStart(id); err != nil || start.Before(between) != isWorker {
			t.Errorf("%s: its job began %v after the parent had started, %v", child, start.Sub(between), err)
		}
		in.Close()
		_ = cmd.Wait()
	}
}

// The program prints the ID of each child, and keeps it alive until it has read a line.
const pythonChildren = `import multiprocessing, os, subprocess, sys, time
time.sleep(0.2)
for method in multiprocessing.get_all_start_methods():
    with multiprocessing.get_context(method).Pool(1) as pool:
        print(method, pool.apply(os.getpid), flush=True)
        input()
program = "from multiprocessing import Pool; import os; print('program', os.getpid(), flush=True); input()"
subprocess.run([sys.executable, "-c", program])
`

func TestPythonWorkersBelongToTheJobWithEachStartMethod(t *testing.T) {
	machinetest.Need(t, machinetest.Program("python3"))
	cmd := exec.CommandContext(t.Context(), "python3", "-c", pythonChildren)
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer in.Close()
	job, err := JobStart(uint32(cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	for range []string{"fork", "spawn", "forkserver", "program"} {
		var kind string
		var id uint32
		if _, err := fmt.Fscanln(out, &kind, &id); err != nil {
			t.Fatal(err)
		}
		start, err := JobStart(id)
		belongs := start.Before(job.Add(10 * clockTick))
		if err != nil || belongs != (kind != "program") {
			t.Errorf("%s: its job began %v after its parent, %v", kind, start.Sub(job), err)
		}
		fmt.Fprintln(in)
	}
}

func TestSubprocessesBelongToAProgramButNotToAScript(t *testing.T) {
	own, err := JobStart(uint32(os.Getpid()))
	if err != nil {
		t.Fatal(err)
	}
	time.Sleep(10 * clockTick)
	const child = `head -n 1 <&3 & echo $!; wait`
	script := filepath.Join(t.TempDir(), "job.sh")
	if err := os.WriteFile(script, []byte(child), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		args           []string
		ownGroup, want bool
	}{
		"sh -c":     {[]string{"-c", child}, false, true},
		"new group": {[]string{"-c", child}, true, false},
		"script":    {[]string{script}, false, false},
	} {
		r, w, _ := os.Pipe()
		cmd := exec.Command("sh", c.args...)
		cmd.ExtraFiles = []*os.File{r}
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: c.ownGroup}
		out, _ := cmd.StdoutPipe()
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		var id uint32
		_, _ = fmt.Fscan(out, &id) // an error fails the calls below
		for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(clockTick) {
			if program, _ := Read(id, "comm"); program == "head\n" {
				break
			}
		}
		if start, err := ParentJobStart(id); err != nil || start.Before(own.Add(5*clockTick)) != c.want {
			t.Errorf("%s: its job began %v after this process, %v", name, start.Sub(own), err)
		}
		_ = errors.Join(r.Close(), w.Close(), cmd.Wait())
	}
}
