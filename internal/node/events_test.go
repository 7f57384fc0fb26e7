package node

import (
	"slices"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/report"
)

// A node that starts before its seed warns that it is alone, but only until the seed responds.
func TestWarningEndsWithItsProblem(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	const endpoint = "http://127.0.0.1:1"
	seed := testConfig(t, endpoint)
	seed.Name = "seed"
	seed.Bind = "127.64.66.1:17946" // no other test uses this address
	cfg := testConfig(t, endpoint)
	cfg.Join = []string{seed.Bind}
	n := start(t, cfg)
	reports := func(text string) bool {
		r, _ := n.admin.GetReport(t.Context(), &report.Request{})
		return slices.ContainsFunc(r.Events, func(e *report.Event) bool { return strings.Contains(e.Message, text) })
	}
	until(t, "the node warns", func() bool { return reports("running alone") })
	start(t, seed)
	until(t, "the node reports its recovery", func() bool { return reports("reachable again") })
	if reports("running alone") {
		t.Error("the warning outlasts the problem")
	}
}
