package e2e_test

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

var updateGuides = flag.Bool("update-guides", false, "write the real output into the guides where it is absent or differs")

// A step is one command of a page, and its result.
type step struct {
	command string
	hidden  bool   // the command is in a comment, and prepares the next example
	shown   string // the output on the page
	offset  int    // of shown in the page
	output  string
	status  string
}

var (
	examplePattern = regexp.MustCompile("(?ms)^<!-- test: (.*?) -->$|^```console\n(.*?)^```$")
	commandPattern = regexp.MustCompile(`\$ (.*)\n((?:\n|[^$\n].*\n)*)`)
	resultPattern  = regexp.MustCompile(`(?s)(.*?)@@@ (\d+)\n`) // see end_step in testdata/guides/helpers.sh
)

func parseSteps(page string) (steps []step) {
	for _, example := range examplePattern.FindAllStringSubmatchIndex(page, -1) {
		if example[2] >= 0 {
			steps = append(steps, step{command: page[example[2]:example[3]], hidden: true})
			continue
		}
		block := page[example[4]:example[5]]
		for _, m := range commandPattern.FindAllStringSubmatchIndex(block, -1) {
			steps = append(steps, step{command: block[m[2]:m[3]], shown: block[m[4]:m[5]], offset: example[4] + m[4]})
		}
	}
	return steps
}

var (
	// figure matches an ID, or a number with its unit.
	figure = regexp.MustCompile(`\b[0-9a-fA-F]{8,}\b|-?\d+(?:[.,hm]\d+)*(?: ?[KMGT]?i?B\b|[mµ]?s\b)?`)
	// variableLine matches the lines whose wording depends on the machine or its load. The group is the fixed part.
	variableLine = regexp.MustCompile(`^(Last minute:|Change:|Read from:|Reading the bucket is a bottleneck).*`)
	// conclusion matches each conclusion that the trial can draw from a slow bucket.
	conclusion = regexp.MustCompile(`^(Shardwell helps this job|The result is mixed|Neither the bucket).*`)
	// optionalLine matches the lines whose presence depends on the machine or its load.
	optionalLine = regexp.MustCompile(`^(\.\.\.$|Waited for:|Note:)`)
	// variablePhrase matches the words that depend on a figure.
	variablePhrase = regexp.MustCompile(`with (parallel ranges|one request per file)\..*|\(N (saved|more)\)|entr(y|ies)`)
)

// form returns what is the same in a line of output from one run to the next.
func form(line string) string {
	line = strings.Join(strings.Fields(line), " ")
	line = variableLine.ReplaceAllString(line, "$1")
	line = conclusion.ReplaceAllString(line, "conclusion")
	line = figure.ReplaceAllString(line, "N")
	return variablePhrase.ReplaceAllString(line, "")
}

// missingLine returns the first shown line that the output lacks in that form and order, or "".
func missingLine(shown, output string) string {
	rest := strings.Split(output, "\n")
	for want := range strings.SplitSeq(shown, "\n") {
		if want == "" || optionalLine.MatchString(want) {
			continue
		}
		found := slices.IndexFunc(rest, func(got string) bool { return form(got) == form(want) })
		if found < 0 {
			return want
		}
		rest = rest[found+1:]
	}
	return ""
}

// startGuideOrigin serves the buckets that the examples name. It refuses the upload of locked/model.pt,
// and all access to photos/ once a page has uploaded the key revoke-photos.
func startGuideOrigin(t *testing.T) *cluster.Cluster {
	t.Helper()
	store, err := s3test.NewStore(t.TempDir(), "datasets", "models", "checkpoints")
	must(t, err)
	fill := func(bucket, keyFormat string, count int, size int64) {
		for i := range count {
			key := fmt.Sprintf(keyFormat, i)
			data := dataset.Random{Seed: hash(key), Size: size}
			must(t, store.PutReader(bucket, key, data, size, fmt.Sprintf("%016x", data.Seed)))
		}
	}
	fill("datasets", "imagenet/train-%06d.tar", 20, 2_000_000)
	fill("datasets", "photos/cats/%06d.jpg", 500, 20_000)
	fill("datasets", "photos/dogs/%06d.jpg", 500, 20_000)
	fill("models", "llama/model-%05d.safetensors", 1, 16<<20)
	server := http.NewServeMux()
	server.Handle("GET /", store) // the dialect would serve one read at a time
	server.Handle("/", store.Speaking(s3test.Dialects()["aws"]))
	c := start(t, cluster.Options{Origin: origin.Options{Store: server}})
	c.Origin.SetProfile(origin.Profile{TotalRate: 20_000_000, FirstByte: 5 * time.Millisecond})
	var revoked atomic.Bool
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Key == "revoke-photos" {
			revoked.Store(true)
		}
		isLocked := r.Method == http.MethodPut && r.Key == "locked/model.pt"
		isRevoked := revoked.Load() && strings.HasPrefix(r.Key, "photos/")
		if isLocked || isRevoked {
			return &origin.Fault{Status: http.StatusForbidden, Code: "AccessDenied"}
		}
		return nil
	})
	return c
}

// runSteps runs the steps in one shell on a temporary machine, and records their results. It returns all output.
func runSteps(t *testing.T, path string, steps []step) string {
	t.Helper()
	var script strings.Builder
	for _, s := range steps {
		fmt.Fprintf(&script, "%s\nend_step\n", s.command)
	}
	c := startGuideOrigin(t)
	shell, err := c.Origin.Host.Start(cage.Command{
		Name: "shell",
		Args: []string{"testdata/guides/machine", filepath.Join(c.Cage.Dir, "root"), script.String()},
		Env: []string{
			"PAGE=" + path, "DAEMON=" + c.Tools.Shardwell, "KEEPER=" + c.Tools.Keeper, "PYTHON=" + c.Tools.Python,
			fmt.Sprint("ORIGIN=", c.Origin.Host.IP),
		},
	})
	must(t, err)
	_, err = shell.Wait(2 * pythonWait)
	results := resultPattern.FindAllStringSubmatch(shell.Output(), -1)
	if err != nil || len(results) != len(steps) {
		t.Fatalf("%d of %d commands have finished (%v):\n%s", len(results), len(steps), err, shell.Output())
	}
	for i, result := range results {
		steps[i].output = result[1]
		steps[i].status = result[2]
	}
	return shell.Output()
}

// checkSteps compares the results with the page. A command may fail only if the page shows its exit status.
func checkSteps(t *testing.T, path, page string, steps []step) {
	t.Helper()
	wantStatus := "0"
	for _, s := range slices.Backward(steps) { // an update changes the offsets of later steps
		if s.status != wantStatus {
			t.Errorf("%s: exit status %s, want %s:\n%s", s.command, s.status, wantStatus, s.output)
		}
		wantStatus = "0"
		if s.command == "echo $?" {
			wantStatus = strings.TrimSpace(s.shown)
		}
		missing := missingLine(s.shown, s.output)
		switch {
		case *updateGuides && !s.hidden && (missing != "" || s.shown == ""):
			page = page[:s.offset] + s.output + page[s.offset+len(s.shown):]
			must(t, os.WriteFile(path, []byte(page), 0o644))
		case missing != "":
			t.Errorf("%s: no line like %q in the output; see -update-guides:\n%s", s.command, missing, s.output)
		}
	}
}

// TestGuides runs the console blocks of the README and the guides. See "Documentation" in CONTRIBUTING.md.
func TestGuides(t *testing.T) {
	// These figures are the point of their pages, so they must match exactly.
	exact := map[string][]string{"quickstart.md": {"Origin sent: 160 MiB", "Origin sent: 0 B"}}
	paths, err := filepath.Glob("../docs/guides/*.md")
	must(t, err)
	for _, path := range append(paths, "../README.md", "../docs/quickstart.md", "../docs/troubleshooting.md") {
		name := filepath.Base(path)
		page, err := os.ReadFile(path)
		must(t, err)
		steps := parseSteps(string(page))
		if len(steps) == 0 && exact[name] == nil {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			output := runSteps(t, path, steps)
			checkSteps(t, path, string(page), steps)
			for _, want := range exact[name] {
				if !strings.Contains(output, want) {
					t.Errorf("the output lacks %q:\n%s", want, output)
				}
			}
		})
	}
}

func TestGuideComparison(t *testing.T) {
	const shown = "Change: nothing\n...\nOrigin sent: 0 B in 1.5s\n"
	for output, matches := range map[string]bool{
		"Change:  warm it\nMore advice\nOrigin sent:  1.2 GiB in 40ms\n": true,
		"Change: nothing\nBucket sent: 0 B in 1.5s\n":                    false,
		"Advice: nothing\nOrigin sent: 0 B in 1.5s\n":                    false,
		"Origin sent: 0 B in 1.5s\nChange: nothing\n":                    false,
	} {
		if missing := missingLine(shown, output); (missing == "") != matches {
			t.Errorf("%q: the missing line is %q, want a match: %v", output, missing, matches)
		}
	}
	if missingLine("request 0000000000000007\n", "request 000000000000000C\n") != "" {
		t.Error("a request ID in upper case does not match")
	}
}

// The README's volume is that of an example which the Kubernetes tests run, and the translation has the same examples.
func TestReadme(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile("../" + path)
		must(t, err)
		return string(text)
	}
	page := read("README.md")
	volume := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindStringSubmatch(page)
	spec := strings.ReplaceAll(read("deploy/examples/reader.yaml"), "\n  ", "\n")
	if volume == nil || !strings.Contains(spec, volume[1]) {
		t.Error("the README's volume differs from that of deploy/examples/reader.yaml")
	}
	for _, block := range regexp.MustCompile("(?s)```(console|text|yaml)\n.*?```").FindAllString(page, -1) {
		if !strings.Contains(read("README.zh-CN.md"), block) {
			t.Errorf("README.zh-CN.md lacks this example:\n%s", block)
		}
	}
}
