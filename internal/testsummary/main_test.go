package main

import (
	"os/exec"
	"strings"
	"testing"
)

func TestSummary(t *testing.T) {
	t.Setenv("NO_SHARDWELL_SKIPS", "")
	cmd := exec.Command("go", "test", "-json", "-short", "-vet=off", "-ldflags=-s",
		"./testdata/mixed", "./testdata/crash", "./testdata/broken")
	var out strings.Builder
	if run(cmd, &out) == nil {
		t.Error("the failure was not returned")
	}
	got := out.String()
	t.Log(got)
	for _, want := range []string{
		"wrong bytes", "last words", "undefined: missing", "mixed TestFails\n", "test-all`: 1\n",
		" 2  a GPU\n2 passed, 3 failed, 2 skipped\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the summary lacks %q", want)
		}
	}
	if strings.Contains(got, "noise") {
		t.Error("the summary has the output of a test that passed")
	}
}
