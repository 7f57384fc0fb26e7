package chart_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var metric = regexp.MustCompile(`shardwell_[a-z_]+`)

// The dashboard must query only documented metrics.
func TestDashboardMetricsExist(t *testing.T) {
	root := filepath.Join(dir(t), "..", "..", "..")
	text, err := os.ReadFile(filepath.Join(root, "deploy", "grafana", "shardwell.json"))
	if err != nil {
		t.Fatal(err)
	}
	manual, err := os.ReadFile(filepath.Join(root, "docs", "reference", "metrics.md"))
	if err != nil {
		t.Fatal(err)
	}
	var dashboard struct {
		Panels []struct {
			ID      int
			Title   string
			GridPos struct{ X, Y, W, H int }
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(text, &dashboard); err != nil {
		t.Fatal(err)
	}
	seen, ids := 0, map[int]bool{}
	for _, p := range dashboard.Panels {
		if ids[p.ID] || p.GridPos.X+p.GridPos.W > 24 || len(p.Targets) == 0 {
			t.Errorf("panel %q: duplicate ID, invalid position or no query", p.Title)
		}
		ids[p.ID] = true
		for _, target := range p.Targets {
			for _, name := range metric.FindAllString(target.Expr, -1) {
				seen++
				if !strings.Contains(string(manual), "`"+strings.TrimSuffix(name, "_bucket")) {
					t.Errorf("panel %q queries undocumented metric %s", p.Title, name)
				}
			}
		}
	}
	if seen < 15 {
		t.Errorf("only %d metrics were checked", seen)
	}
}

// An alert on a misspelled or renamed metric would never fire.
func TestAlertMetricsExist(t *testing.T) {
	manual, err := os.ReadFile(filepath.Join(dir(t), "..", "..", "..", "docs", "reference", "metrics.md"))
	if err != nil {
		t.Fatal(err)
	}
	names := metric.FindAllString(text(render(t, "prometheusRule: {enabled: true}")), -1)
	if len(names) == 0 {
		t.Error("the chart has no alerts")
	}
	for _, name := range names {
		if !strings.Contains(string(manual), "`"+name+"`") {
			t.Errorf("an alert queries undocumented metric %s", name)
		}
	}
}
