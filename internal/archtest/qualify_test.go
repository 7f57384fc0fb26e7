package archtest

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/base/shorttest"
)

// fakeRepository holds e2e/qualify and a fake make. Its target $FAIL fails, $KILL kills its caller, and $EDIT edits
// the product.
const fakeRepository = `
git init -q
git config user.name test
git config user.email test@example.com
mkdir -p .ci bin cache docs fuse e2e/kernels e2e/cluster e2e/plot internal/simulation objstore/s3
cp "$SCRIPT" e2e
cat >bin/make <<'EOF'
#!/bin/sh
[ -z "$CASES$GNUMAKEFLAGS$SIMULATION_SEED" ] && [ -n "$NO_SHARDWELL_SKIPS" ] || exit 1
case ${1:-ci} in
"$FAIL") exit 1 ;;
"$KILL") kill -KILL $PPID ;;
"$EDIT") echo x >>cache/cache.go ;;
bench-compare) echo '{"measure":"save","value":2,"detail":"2 / 1 s; WORSE"}' ;;
esac
EOF
chmod +x bin/make
cp bin/make .ci/run
echo .cache >.gitignore
change cache/cache.go
git tag base
`

func TestQualifyRunsWhatHasNotPassedOnThisCode(t *testing.T) {
	shorttest.Skip(t)
	machinetest.Need(t, machinetest.Program("git"))
	machinetest.Need(t, machinetest.Program("bash"))
	script, err := filepath.Abs("../../e2e/qualify")
	if err != nil {
		t.Fatal(err)
	}
	const change = `change() { echo x | tee -a "$@"; git add .; git commit -qm change; };`
	dir := t.TempDir()
	for _, c := range []struct {
		command, steps, output string
		passes                 bool
	}{
		{fakeRepository, "", "", true},
		{"qualify nothing", "", "BASE must name", false},
		{"qualify base ci sock", "", "sock is not one of", false},
		{"FAIL=e2e-month qualify base", "ci long month", `month .* FAILED\neviction .* not run`, false},
		{"KILL=e2e-alerts qualify base", "month eviction combinations alerts", "", false},
		{"qualify base none", "", `alerts .* unfinished`, false},
		{"qualify base", "alerts controller console race bench soak kubernetes frameworks upgrade conformance kernels release", "", true},
		{"change docs/a.md cache/README.md e2e/plot/a.tmpl; qualify base", "", `Base: \w+ \(change`, true},
		{"EDIT=soak qualify base soak", "soak", "changed while it ran", false},
		{"git checkout -q .; GNUMAKEFLAGS=-i SIMULATION_SEED=1 qualify base", "soak", "", true},
		{"change NOTICE; qualify base", "release", "", true},
		{"change e2e/kernels/run; qualify base", "kernels", "", true},
		{"change cache/cache_test.go; qualify base", "ci long race", "", true},
		{"change fuse/fuse_test.go; qualify base", "ci long race kernels", "", true},
		{"change objstore/s3/servers_test.go; qualify base", "conformance", "", true},
		{"change e2e/cluster/node.go; qualify base", "ci", "", true},
		{"change e2e/upgrade_test.go; qualify base", "upgrade", "", true},
		{"change internal/simulation/doc.go; qualify base", "ci long race soak", "", true},
		{"CASES=one qualify HEAD", "combinations bench", `WORSE than.*\n  save: 2 / 1 s\n$`, true},
		{"touch cache/new.go; qualify base", "", "uncommitted changes", false},
		{"change cache/new.go; qualify base month", "month", `long .* passed, STALE\nmonth .* passed\n`, false},
		{"change Makefile; qualify base none", "", `month .* passed, STALE`, false},
	} {
		cmd := exec.Command("sh", "-ec", change+c.command)
		cmd.Dir = dir
		cmd.Env = []string{"PATH=" + dir + "/bin:" + dir + "/e2e:" + os.Getenv("PATH"), "SCRIPT=" + script}
		out, err := cmd.CombinedOutput()
		var steps []string
		for _, match := range regexp.MustCompile(`== (\w+):`).FindAllSubmatch(out, -1) {
			steps = append(steps, string(match[1]))
		}
		if (err == nil) != c.passes || strings.Join(steps, " ") != c.steps || !regexp.MustCompile(c.output).Match(out) {
			t.Fatalf("%s: %v; want the steps %q and the output %q:\n%s", c.command, err, c.steps, c.output, out)
		}
	}
}
