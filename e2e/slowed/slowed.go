// Package slowed builds a daemon whose clock can run slower, so that a small machine can carry the rates of a data
// center. If links and all timers are slowed by one factor, the processors seem that much faster, while files,
// chunks and buffers keep their sizes.
//
// The product has no code for this. The build replaces parts of Go's package time through the compiler's -overlay
// option. It also replaces the cache's data files and the staging files with models, which hold only zeros.
package slowed

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// A Clock is the real clock until From, and Factor times slower from then on.
type Clock struct {
	From   time.Time
	Factor int
}

// Real returns the real length of a slowed duration.
func (c Clock) Real(d time.Duration) time.Duration { return d * time.Duration(c.Factor) }

// Now returns the slowed time since From.
func (c Clock) Now() time.Duration { return time.Since(c.From) / time.Duration(c.Factor) }

// SleepUntil waits until Now has reached t.
func (c Clock) SleepUntil(t time.Duration) { time.Sleep(time.Until(c.From.Add(c.Real(t)))) }

// A Drive holds the rates of each cache directory, in bytes per second of the slowed clock.
type Drive struct{ WriteRate, ReadRate float64 }

// Env returns the environment variables that a daemon from [Build] needs.
func Env(c Clock, d Drive) []string {
	return []string{
		fmt.Sprint("SLOWED_FACTOR=", c.Factor),
		fmt.Sprint("SLOWED_FROM=", c.From.UnixNano()),
		fmt.Sprint("SLOWED_DRIVE=", d.WriteRate, d.ReadRate),
	}
}

// DriveFault returns an environment variable that limits the drives of one node to rate, from a time on the slowed
// clock. The node's name must be a component of the paths of its cache directories.
func DriveFault(node string, from time.Time, rate float64) string {
	return fmt.Sprintf("SLOWED_DRIVE_FAULT=%s %d %g", node, from.UnixNano(), rate)
}

// An edit replaces all occurrences of a text in a file. There must be at least one.
type edit struct{ path, old, new string }

// edits returns the changes to Go's sources in std and to the repository in root.
func edits(std, root string) []edit {
	return []edit{
		{std + "/runtime/time.go", "timeSleep time.Sleep", "timeSleep time.realSleep"},
		{std + "/time/sleep.go", "func Sleep(d Duration)",
			"func Sleep(d Duration) { realSleep(Real(d)) }\nfunc realSleep(d Duration)"},
		{std + "/time/sleep.go", "runtimeNano() + int64(d)", "runtimeNano() + int64(Real(d))"},
		{std + "/time/sleep.go", "Duration(-delta)", "Duration(-delta / slowFactor)"},
		{std + "/time/time.go", "runtimeNano()-startNano", "slowed(runtimeNano())-startNano"},
		{std + "/time/time.go", "sec, nsec, mono := runtimeNow()", "sec, nsec, mono := slowedNow()"},
		{std + "/internal/poll/fd_poll_runtime.go", "int64(time.Until(t))", "int64(time.Real(time.Until(t)))"},
		{std + "/net/tcpsockopt_unix.go", "roundDurationUp(d, ", "roundDurationUp(time.Stretched(d), "}, // keep-alives
		{root + "/cache/disk/vfs.go", "osFile{os.NewFile(uintptr(fd), name)}",
			"modelOf(osFile{os.NewFile(uintptr(fd), name)})"},
		{root + "/cache/disk/vfs.go", "unit := int64(s.Bsize)", "modelSpace(&s)\nunit := int64(s.Bsize)"},
		{root + "/cache/disk/read.go", "b.data.OS(),", "modelRead(b.data.OS(), f.d.cfg.Geometry.BlockBytes),"},
		{root + "/fuse/writable/staging/file.go", "_, err := f.file.WriteAt(p, off)", "err := f.file.Truncate(f.size)"},
		{root + "/fuse/writable/staging/file.go", "return f.file.ReadAt(p, off)", "clear(p)\nreturn len(p), nil"},
	}
}

// writeOverlay writes the edited files into dir, and returns the argument of -overlay.
func writeOverlay(root, dir string) (string, error) {
	goroot, err := exec.Command("go", "-C", root, "env", "GOROOT").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOROOT: %w", err)
	}
	std := filepath.Join(strings.TrimSpace(string(goroot)), "src")
	sources := filepath.Join(root, "e2e", "slowed", "testdata")
	replace := map[string]string{
		std + "/time/slowed.go":        sources + "/clock.go",
		std + "/time/tick.go":          sources + "/tick.go",
		root + "/cache/disk/slowed.go": sources + "/drive.go",
	}
	for i, e := range edits(std, root) {
		current, edited := replace[e.path]
		if !edited {
			current = e.path
		}
		text, err := os.ReadFile(current)
		if err != nil {
			return "", err
		}
		if !strings.Contains(string(text), e.old) {
			return "", fmt.Errorf("%s no longer contains %q: update the edits in e2e/slowed", e.path, e.old)
		}
		replace[e.path] = filepath.Join(dir, fmt.Sprint(i, ".go"))
		changed := strings.ReplaceAll(string(text), e.old, e.new)
		if err := os.WriteFile(replace[e.path], []byte(changed), 0o644); err != nil {
			return "", err
		}
	}
	overlay, _ := json.Marshal(map[string]any{"Replace": replace}) // strings cannot fail
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, overlay, 0o644)
}

// Build compiles the daemon of the repository in root into the file out. The first build takes minutes, because
// nearly every package depends on time. It fails if a source file has changed so that an edit no longer applies.
func Build(root, out string) error {
	dir, err := os.MkdirTemp("", "slowed")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	overlay, err := writeOverlay(root, dir)
	if err != nil {
		return err
	}
	cmd := exec.Command("go", "-C", root, "build", "-buildvcs=false", "-ldflags=-s", "-overlay", overlay, "-o", out,
		"./cmd/shardwell")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if text, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build with a slowed clock: %w\n%s", err, text)
	}
	return nil
}
