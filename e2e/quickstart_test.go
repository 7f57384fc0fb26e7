package e2e_test

import (
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// codeBlocks joins the code blocks of a Markdown page that are in the given language.
func codeBlocks(t *testing.T, page, language string) string {
	t.Helper()
	var code strings.Builder
	for _, block := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(page, -1) {
		code.WriteString(block[1])
	}
	if code.Len() == 0 {
		t.Fatalf("the page has no %s block", language)
	}
	return code.String()
}

// runExample runs a script in an empty directory and checks its output. Private mount and PID
// namespaces isolate the default control socket and cache, and clean up after a failure.
func runExample(t *testing.T, script string, wants ...string) {
	t.Helper()
	tools, err := cluster.Prepare()
	must(t, err)
	const prelude = `mount -t tmpfs none /run; mount -t tmpfs none /var/cache; PATH=$1:$PATH; cd "$2"` + "\n"
	out, err := command(t, toolWait, "unshare", "--pid", "--fork", "--mount-proc",
		"bash", "-euc", prelude+script, "bash", filepath.Dir(tools.Shardwell), t.TempDir())
	must(t, err)
	for _, want := range wants {
		if !strings.Contains(out, want) {
			t.Errorf("output lacks %q:\n%s", want, out)
		}
	}
}

// TestQuickStart runs every shell block of the quick start.
func TestQuickStart(t *testing.T) {
	page, err := os.ReadFile("../docs/quickstart.md")
	must(t, err)
	runExample(t, codeBlocks(t, string(page), "sh"), "Origin sent: 160 MiB", "Origin sent: 0 B")
}

// TestReadme runs the commands of the README's uses. Its volume must be that of an example which the
// Kubernetes tests run.
func TestReadme(t *testing.T) {
	page, err := os.ReadFile("../README.md")
	must(t, err)
	_, uses, _ := strings.Cut(string(page), "\n## Use it\n")
	uses, _, _ = strings.Cut(uses, "\n## ")

	pod, err := os.ReadFile("../deploy/examples/reader.yaml")
	must(t, err)
	spec := strings.ReplaceAll(string(pod), "\n  ", "\n")
	if !strings.Contains(spec, codeBlocks(t, uses, "yaml")) {
		t.Error("the README's volume differs from that of deploy/examples/reader.yaml")
	}

	const sample = "one sample"
	store, err := s3test.NewStore(t.TempDir(), "datasets", "checkpoints")
	must(t, err)
	must(t, store.PutReader("datasets", "imagenet/shard", strings.NewReader(sample), int64(len(sample)), "ab"))
	server := httptest.NewServer(store)
	defer server.Close()
	t.Setenv("AWS_ENDPOINT_URL", server.URL)
	t.Setenv("AWS_ACCESS_KEY_ID", "key")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")

	const before = `echo 'import shutil, sys; shutil.copyfile(sys.argv[1] + "/shard", sys.argv[2] + "/step")' > train.py
`
	const after = `shardwell umount data
shardwell umount ckpt
curl -fsS --noproxy '*' "$AWS_ENDPOINT_URL/checkpoints/run-42/step"
`
	runExample(t, before+codeBlocks(t, uses, "sh")+after, sample)
}
