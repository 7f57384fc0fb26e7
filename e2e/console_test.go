package e2e_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"testing"
)

// A console is a Python process in a directory, which runs one statement at a time.
type console struct {
	t   *testing.T
	cmd *exec.Cmd
	in  io.Writer
	out *bufio.Scanner
}

func (w writeTest) console(dir string) *console {
	const program = `import errno, os, sqlite3, sys
from fcntl import *
os.chdir(sys.argv[1])
for line in sys.stdin:
    try:
        exec(line)
        print("ok", flush=True)
    except Exception as e:
        print(errno.errorcode.get(getattr(e, "errno", 0), repr(e)), flush=True)`
	c := &console{t: w.T, cmd: exec.Command("python3", "-c", program, dir)}
	in, inErr := c.cmd.StdinPipe()
	out, outErr := c.cmd.StdoutPipe()
	w.ok(errors.Join(inErr, outErr, c.cmd.Start()))
	c.in = in
	c.out = bufio.NewScanner(out)
	w.Cleanup(c.kill)
	return c
}

func (c *console) kill() {
	_ = c.cmd.Process.Kill() // it may have ended
	_ = c.cmd.Wait()
}

func (c *console) send(statement string) { fmt.Fprintln(c.in, statement) }

// result returns "ok" or the name of an error.
func (c *console) result() string {
	c.out.Scan()
	return c.out.Text()
}

func (c *console) expect(want, statement string) {
	c.t.Helper()
	c.send(statement)
	if got := c.result(); got != want {
		c.t.Fatalf("%s: got %s, want %s", statement, got, want)
	}
}

func (c *console) do(statement string) { c.t.Helper(); c.expect("ok", statement) }
