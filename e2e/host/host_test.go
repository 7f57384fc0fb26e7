// Package host tests how Shardwell integrates with a machine: unprivileged users, mount(8) and
// diagnostics. Each script in testdata runs in its own mount, network and PID namespaces, so it can
// change system files and leaves no mounts or processes behind.
package host

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

func TestScripts(t *testing.T) {
	if os.Getenv("SHARDWELL_BIN") == "" {
		t.Fatal("SHARDWELL_BIN is not set; run make e2e")
	}
	scripts, err := filepath.Glob("testdata/*.sh")
	if err != nil || len(scripts) == 0 {
		t.Fatalf("no scripts found: %v", err)
	}
	for _, script := range scripts {
		t.Run(filepath.Base(script), func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			dir := t.TempDir()
			if filepath.Base(script) == "demo.sh" {
				buildDemo(t, dir)
			}
			cmd := exec.CommandContext(ctx, "unshare", "--mount", "--net", "--pid", "--mount-proc", "--kill-child",
				"bash", "testdata/sandbox", script, dir)
			cmd.Env = []string{"SHARDWELL_BIN=" + os.Getenv("SHARDWELL_BIN"), "PATH=/usr/sbin:/usr/bin:/sbin:/bin"}
			out, err := cmd.CombinedOutput()
			t.Logf("%s", out)
			if err != nil {
				t.Error(err)
			}
		})
	}
}

// buildDemo builds the demo as dir/demo.
func buildDemo(t *testing.T, dir string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "go", "-C", "../demo", "build", "-ldflags=-s", "-o", filepath.Join(dir, "demo"), ".")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("build the demo: %v\n%s", err, out)
	}
}
