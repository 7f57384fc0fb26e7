package console

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/shardwell/shardwell/internal/report"
)

func TestDownloadsOfAStoppedNodeAreNotSaved(t *testing.T) {
	if s := summarize([]*report.Rates{{Read: 192, Origin: 120, OriginForMounts: 192}}); s.Saved != 0 {
		t.Errorf("%d bytes count as saved", s.Saved)
	}
}

func TestJobsOfASilentNodeAreUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := scenario{nodes: 2, degraded: true}.start(t)
		html := get(Handler(c, ""), "")
		checkPage(t, html, "Read by jobs</dt><dd>unknown<", "saved</dt><dd>unknown<", "Unknown: the nodes")
		if strings.Contains(html, "No job is using") {
			t.Error("the page claims that no job runs")
		}
	})
}

func TestLostNodeIsListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := scenario{nodes: 2, name: "train", degraded: true}.start(t)
		checkPage(t, get(Handler(c, ""), "?q=lost"), ">1 matching", `<td class="bad">lost</td>`)
	})
}

func TestNodesHaveTheStatesOfStatus(t *testing.T) {
	s := snapshot{Self: &report.Status{Members: []*report.Member{
		{Id: "a", State: "alive"}, {Id: "b", State: "alive", SlowCause: "link"},
	}}}
	s.addNodes(map[string]*report.Report{"a": {Disks: []*report.Disk{{State: "normal", ShrunkFromBytes: 1}}}, "b": {}})
	if s.Nodes[0].Problem != "disk shrunk" || s.Nodes[1].Problem != "slow link" || s.Unhealthy != 2 {
		t.Errorf("the problems are %q and %q", s.Nodes[0].Problem, s.Nodes[1].Problem)
	}
}

func TestDatasetShowsPinsOfItsFilesAndNoImpossibleShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := scenario{nodes: 2, name: "train"}.start(t)
		checkPage(t, get(Handler(c, ""), ""), "Mar 4 05:06 <small>selected files")
	})
	if (datasetRow{Cached: 14, Listed: 4}).HasShare() {
		t.Error("14 bytes are shown as a share of 4")
	}
}
