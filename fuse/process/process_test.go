package process

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestCommandLineIsReadUpToLimit(t *testing.T) {
	cmd := exec.Command("sh", "-c", "echo; read line")
	cmd.Args = append(cmd.Args, slices.Repeat([]string{strings.Repeat("x", maxFileBytes/16)}, 17)...)
	stdin, err := cmd.StdinPipe()
	check(t, err)
	stdout, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	defer func() {
		_ = stdin.Close()
		_ = cmd.Wait()
	}()
	_, err = stdout.Read(make([]byte, 1)) // execve has finished
	check(t, err)
	text, err := Read(uint32(cmd.Process.Pid), "cmdline")
	check(t, err)
	if text != strings.Join(cmd.Args, "\x00")[:maxFileBytes] {
		t.Errorf("the text is not the first %d bytes", maxFileBytes)
	}
}

func TestWriteDescriptorsSpanBatches(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	var want []int
	for range 2*descriptorBatch + 1 {
		f, err := os.Create(path)
		check(t, err)
		t.Cleanup(func() { _ = f.Close() })
		want = append(want, int(f.Fd()))
	}
	slices.Sort(want)
	var st unix.Statx_t
	check(t, unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_INO, &st))
	got, err := WriteDescriptors(uint32(os.Getpid()), fmt.Sprintf("%d:%d", st.Dev_major, st.Dev_minor), st.Ino)
	check(t, err)
	if !slices.Equal(got, want) {
		t.Errorf("descriptors %v, want %v", got, want)
	}
}
