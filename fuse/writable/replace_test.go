package writable_test

import (
	"context"
	"errors"
	"os"
	"testing"

	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/objstore"
)

// Another writer stores "rival" while the file is open.
func TestOnlyLivingWriterOfWholeFileWins(t *testing.T) {
	const (
		start = `def begin(name, flags):
    fd = os.open(name, os.O_WRONLY|os.O_CREAT|flags)
    with open(sys.argv[1] + name, "w") as f: f.write("rival")
    return fd
`
		whole = `fd = begin("f", os.O_TRUNC); os.write(fd, b"mine"); `
		end   = `os.write(fd, b"mine"); os.close(fd)`
		kill  = `os.kill(os.getpid(), 9)`
	)
	for _, c := range []struct{ test, name, program, want string }{
		{"whole file", "f", whole + `os.close(fd)`, "mine"},
		{"checkpoint", "model", `fd = begin("model", os.O_TRUNC); ` + end, "mine"},
		{"empty", "f", `os.close(begin("f", os.O_TRUNC))`, ""},
		{"edit", "f", `fd = begin("f", 0); ` + end, "rival"},
		{"exclusive", "f", `fd = begin("f", os.O_TRUNC|os.O_EXCL); ` + end, "rival"},
		{"append", "model", `fd = begin("model", os.O_TRUNC|os.O_APPEND); ` + end, "rival"},
		{"log", "f", `os.close(1); fd = begin("f", os.O_TRUNC); ` + end, "rival"},
		{"fsync", "f", whole + `os.fsync(fd)`, "rival"},
		{"exit", "f", whole + `os._exit(0)`, "rival"},
		{"kill", "f", whole + kill, "rival"},
		{"killed child", "f", whole + "\nif os.fork() == 0: os.write(fd, b'torn'); " + kill + "\nos.wait(); os.close(fd)", "rival"},
	} {
		t.Run(c.test, func(t *testing.T) {
			m := newMount(t)
			job := m.python(start+c.program, m.origin)
			job.Stderr = nil
			err := job.Run()
			failure := m.sync()
			m.wantStored(c.name, c.want)
			wins := c.want != "rival"
			replaced := m.area.Stats.Replaced.Load()
			if (wins && err != nil) || wins != (failure == "") || wins != (replaced == 1) {
				t.Errorf("the program returns %v, sync reports %q, and %d files were replaced", err, failure, replaced)
			}
			if wins {
				m.wantCopies("previous-*", "rival")
			}
		})
	}
}

func TestCloseOutlastsSeveralRivals(t *testing.T) {
	m := newMount(t)
	m.setFault(func(context.Context) error {
		n := m.stores.Load()
		if n > 3 {
			return nil
		}
		return os.WriteFile(m.origin+"f", make([]byte, n), 0o644)
	})
	m.ok(m.python(`with open("f", "w") as f: f.write("mine")`).Run())
	m.wantStored("f", "mine")
}

// The rival's change is pending during the first store. By the next lookup, its upload has restored the old version.
func TestRivalWithTheSameContentIsNoConflict(t *testing.T) {
	for name, program := range map[string]string{
		"close":  `with open("f", "w") as f: f.write("mine")`,
		"rename": `f = open("new", "w"); f.write("mine"); f.flush(); os.rename("new", "f"); f.close()`,
	} {
		t.Run(name, func(t *testing.T) {
			m := newMount(t)
			m.ok(os.WriteFile(m.origin+"f", []byte("old"), 0o644))
			m.setFault(func(context.Context) error {
				if m.stores.Load() > 2 { // the kernel repeats a rename once after ESTALE
					return nil
				}
				return errors.Join(objstore.ErrChanged, writable.ErrPendingChange)
			})
			m.ok(m.python("import os\n" + program).Run())
			m.wantStored("f", "mine")
		})
	}
}
