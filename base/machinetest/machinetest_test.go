package machinetest

import (
	"runtime"
	"sync"
	"testing"
)

// An outcome records how a test ended.
type outcome struct {
	testing.TB
	result string
}

func (o *outcome) Skip(...any)           { o.end("skipped") }
func (o *outcome) Fatalf(string, ...any) { o.end("failed") }

func (o *outcome) end(result string) {
	o.result = result
	runtime.Goexit()
}

func TestOnlyOurVariableMakesASkipFail(t *testing.T) {
	t.Setenv("CI", "true")
	for _, c := range []struct{ variable, program, want string }{
		{"", "sh", "ran"},
		{"1", "sh", "ran"},
		{"", "no-such-program", "skipped"},
		{"1", "no-such-program", "failed"},
	} {
		t.Setenv(noSkips, c.variable)
		got := &outcome{t, "ran"}
		var test sync.WaitGroup
		test.Go(func() { Need(got, Program("sh"), Program(c.program)) })
		test.Wait()
		if got.result != c.want {
			t.Errorf("%+v: the test %s", c, got.result)
		}
	}
}

func TestCapabilities(t *testing.T) {
	for _, c := range []Capability{Mount, FUSE, UserFUSE, Readahead, LoopDevice, OtherUsers, NetworkNamespace} {
		t.Run("", func(t *testing.T) { Need(t, c) })
	}
}
