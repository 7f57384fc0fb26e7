package archtest

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/base/machinetest"
)

// On a machine that cannot build Shardwell, the README's commands print one message and build nothing.
func TestUnsuitableMachineGetsOneMessage(t *testing.T) {
	machinetest.Need(t, machinetest.Program("make"))
	for _, c := range []struct{ system, goVersion, want string }{
		{"Darwin", "go version go1.99.0 darwin/arm64", "needs Linux, and this is Darwin"},
		{"Linux", "go version go1.19.8 linux/amd64", "PATH has go1.19.8. Install"},
		{"Linux", "", "PATH has none. Install"},
	} {
		dir := t.TempDir()
		for name, script := range map[string]string{
			"uname": "echo " + c.system,
			"go":    "[ $1 = version ] || echo compiling >&2; echo " + c.goVersion,
		} {
			if err := os.WriteFile(dir+"/"+name, []byte("#!/bin/sh\n"+script), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		for _, target := range []string{"demo", "test", "build"} {
			cmd := exec.Command("make", "-j", "-C", "../..", target)
			cmd.Env = []string{"PATH=" + dir + ":" + os.Getenv("PATH")}
			out, err := cmd.CombinedOutput()
			if err == nil || strings.Count(string(out), c.want) != 1 || strings.Contains(string(out), "compiling") {
				t.Errorf("make %s: %v, want only %q:\n%s", target, err, c.want, out)
			}
		}
	}
}
