package archtest

import (
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A makeRule is a target of the Makefile.
type makeRule struct {
	isSuite  bool     // make help lists it among the tests
	invokes  []string // its prerequisites, and the words that it passes to another make
	commands []string
}

var (
	rulePattern = regexp.MustCompile(`^([a-z0-9-]+):([^#=]*)(##.*)?$`)
	wordPattern = regexp.MustCompile(`[a-z0-9-]+`)
)

func parseMakefile(t *testing.T) map[string]*makeRule {
	rules := make(map[string]*makeRule)
	var section string
	rule := new(makeRule)
	for line := range strings.SplitSeq(strings.ReplaceAll(readText(t, "Makefile"), "\\\n", " "), "\n") {
		match := rulePattern.FindStringSubmatch(line)
		switch {
		case strings.HasPrefix(line, "##@ "):
			section = line
		case match != nil:
			isTest := section == "##@ Test" || section == "##@ Slow suites"
			rule = &makeRule{isSuite: isTest && match[3] != "", invokes: strings.Fields(match[2])}
			rules[match[1]] = rule
		case strings.HasPrefix(line, "\t"):
			rule.commands = append(rule.commands, line)
			_, arguments, _ := strings.Cut(line, "$(MAKE)")
			rule.invokes = append(rule.invokes, wordPattern.FindAllString(arguments, -1)...)
		default:
			rule = new(makeRule) // the next commands may belong to a file's rule
		}
	}
	return rules
}

// reachable returns the rules that make runs for some targets. It ignores words that are not targets.
func reachable(rules map[string]*makeRule, targets ...string) map[string]*makeRule {
	found := make(map[string]*makeRule)
	for i := 0; i < len(targets); i++ {
		name := targets[i]
		if rules[name] != nil && found[name] == nil {
			found[name] = rules[name]
			targets = append(targets, rules[name].invokes...)
		}
	}
	return found
}

// scheduledRules returns the rules that a release or a workflow runs.
func scheduledRules(t *testing.T, rules map[string]*makeRule) map[string]*makeRule {
	files, err := fs.Glob(os.DirFS("../.."), ".github/workflows/*.yaml")
	if err != nil {
		t.Fatal(err)
	}
	invocation := regexp.MustCompile(`(?m)^[^#\n]*?(?:\bmake |targets: \[)([^'"#\n]*)`)
	var targets []string
	for _, file := range append(files, "e2e/qualify", ".ci/run") {
		for _, match := range invocation.FindAllStringSubmatch(readText(t, file), -1) {
			targets = append(targets, wordPattern.FindAllString(match[1], -1)...)
		}
	}
	return reachable(rules, targets...)
}

func TestEverySuiteRuns(t *testing.T) {
	rules := parseMakefile(t)
	scheduled := scheduledRules(t, rules)
	if !rules["e2e"].isSuite || !rules["soak"].isSuite {
		t.Fatal("the Makefile's sections of tests have other names")
	}
	for name, rule := range rules {
		onlyCombines := len(rule.commands) == 0 || name == "qualify"
		if rule.isSuite && !onlyCombines && scheduled[name] == nil {
			t.Errorf("nothing runs make %s: add it to e2e/qualify or to a workflow", name)
		}
	}
}

// A hiddenCode is a directory's files that "go test ./..." in the root does not see.
type hiddenCode struct{ module, dir, tag string }

// findHiddenCode considers the files whose names end in suffix.
func findHiddenCode(t *testing.T, suffix string) []hiddenCode {
	root := os.DirFS("../..")
	constraint := regexp.MustCompile(`(?m)^//go:build (\w+)$`)
	found := make(map[hiddenCode]bool)
	err := fs.WalkDir(root, ".", func(file string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		isIgnored := strings.HasPrefix(d.Name(), ".") || d.Name() == "testdata" || file == "bin"
		if d.IsDir() && file != "." && isIgnored {
			return fs.SkipDir
		}
		if !strings.HasSuffix(file, suffix) {
			return nil
		}
		code := hiddenCode{dir: path.Dir(file), tag: submatch(constraint, readText(t, file))}
		for code.module = code.dir; code.module != "."; code.module = path.Dir(code.module) {
			if _, err := fs.Stat(root, code.module+"/go.mod"); err == nil {
				break
			}
		}
		if code.module != "." || code.tag != "" {
			found[code] = true
		}
		return nil
	})
	if err != nil || len(found) == 0 {
		t.Fatalf("found %d directories: %v", len(found), err)
	}
	return slices.Collect(maps.Keys(found))
}

// submatch returns the first group of the first match, or "".
func submatch(pattern *regexp.Regexp, text string) string {
	if match := pattern.FindStringSubmatch(text); match != nil {
		return match[1]
	}
	return ""
}

var tagsPattern = regexp.MustCompile(`-tags (\S+)`)

// hasTag reports whether a go command sets the build tag, if any, that the code needs.
func (h hiddenCode) hasTag(command string) bool {
	return h.tag == "" || slices.Contains(strings.Split(submatch(tagsPattern, command), ","), h.tag)
}

// A build tag or a module hides code from the linter, so it could even stop compiling.
func TestHiddenCodeIsLinted(t *testing.T) {
	if reachable(parseMakefile(t), "check")["check-go"] == nil {
		t.Fatal("make check does not run check-go")
	}
	modules := strings.Fields(submatch(regexp.MustCompile(`(?m)^MODULES := (.*)`), readText(t, "Makefile")))
	tagList := submatch(regexp.MustCompile(`build-tags:\s*\[([^]]*)]`), readText(t, ".golangci.yml"))
	tags := wordPattern.FindAllString(tagList, -1)
	for _, code := range findHiddenCode(t, ".go") {
		if !slices.Contains(modules, code.module) {
			t.Errorf("make check does not lint %+v: add the module to MODULES in the Makefile", code)
		}
		if code.tag != "" && !slices.Contains(tags, code.tag) {
			t.Errorf("make check does not lint %+v: add the tag to .golangci.yml", code)
		}
	}
}

// A build tag or a module hides tests from the usual commands, so they might never get a target.
func TestHiddenTestsAreRun(t *testing.T) {
	// Some targets use these variables and this script for their commands.
	runs := regexp.MustCompile(`(?m)^(FRAMEWORKS|SIMULATE) := .*`).FindAllString(readText(t, "Makefile"), -1)
	runs = append(runs, readText(t, "e2e/kernels/run"))
	for _, rule := range scheduledRules(t, parseMakefile(t)) {
		runs = append(runs, rule.commands...)
	}
	for _, tests := range findHiddenCode(t, "_test.go") {
		usesTests := func(command string) bool {
			return tests.hasTag(command) && (tests.tag != "" || strings.Contains(command, tests.module))
		}
		if !slices.ContainsFunc(runs, usesTests) {
			t.Errorf("no suite runs %+v: add a target to the Makefile", tests)
		}
	}
}
