package archtest

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// TestAlertsHaveRunbooks fails unless each alert links to its own section of docs/alerts.md, and each section belongs
// to an alert and has a command to run.
func TestAlertsHaveRunbooks(t *testing.T) {
	site := regexp.MustCompile(`(?m)^site_url: (.*)$`).FindStringSubmatch(readText(t, "deploy/site/mkdocs.yml"))
	if site == nil {
		t.Fatal("deploy/site/mkdocs.yml has no site_url")
	}
	alerts := namedSections(t, "deploy/helm/shardwell/alerts.yaml", "- alert: ")
	runbooks := namedSections(t, "docs/alerts.md", "\n## ")
	for name, rule := range alerts {
		annotation := "runbook_url: " + site[1] + "alerts/#" + strings.ToLower(name) + "\n"
		if !strings.Contains(rule, annotation) {
			t.Errorf("the alert %s lacks the annotation %q", name, annotation)
		}
		if !strings.Contains(runbooks[name], "`shardwell ") {
			t.Errorf("docs/alerts.md needs a section %s with a command to run", name)
		}
	}
	for name := range runbooks {
		if alerts[name] == "" {
			t.Errorf("docs/alerts.md: there is no alert %s", name)
		}
	}
}

// namedSections splits a file at each marker, and maps the rest of the marker's line to the text that follows it.
func namedSections(t *testing.T, file, marker string) map[string]string {
	t.Helper()
	sections := map[string]string{}
	for _, section := range strings.Split(readText(t, file), marker)[1:] {
		name, text, _ := strings.Cut(section, "\n")
		sections[name] = text
	}
	if len(sections) == 0 {
		t.Fatalf("%s has no %q", file, marker)
	}
	return sections
}

// readText returns a file of the repository.
func readText(t *testing.T, file string) string {
	t.Helper()
	data, err := os.ReadFile("../../" + file)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}
