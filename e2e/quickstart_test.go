package e2e_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// TestQuickStart runs every shell block of the quick start. Private mount and PID namespaces
// isolate the default control socket and clean up after a failure.
func TestQuickStart(t *testing.T) {
	tools, err := cluster.Prepare()
	must(t, err)
	page, err := os.ReadFile(filepath.Join(tools.Root, "docs", "quickstart.md"))
	must(t, err)
	script := `mount -t tmpfs none /run; PATH=$1:$PATH; cd "$2"` + "\n"
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllSubmatch(page, -1) {
		script += string(block[1])
	}
	out, err := command(t, toolWait, "unshare", "--pid", "--fork", "--mount-proc",
		"bash", "-euc", script, "bash", filepath.Dir(tools.Shardwell), t.TempDir())
	must(t, err)
	for _, want := range []string{"added\tlabels.txt\n", "\nnew\n"} {
		if !strings.Contains(out, want) {
			t.Errorf("output lacks %q:\n%s", want, out)
		}
	}
}
