package chart_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// GitOps tools apply every difference between two renders.
func TestRenderIsDeterministic(t *testing.T) {
	for _, values := range []string{"", everything, least} {
		if first, second := text(render(t, values)), text(render(t, values)); first != second {
			t.Errorf("two renders differ with values %q", values)
		}
	}
}

func TestVersionsMatch(t *testing.T) {
	root := filepath.Join(dir(t), "..", "..", "..")
	image := containers(t, render(t, least))[0].Image
	_, version, _ := strings.Cut(image, ":")

	cmd := exec.Command("make", "-n", "-C", root, "image")
	cmd.Env = append(os.Environ(), "MAKEFLAGS=") // ignore the overrides of a calling make
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "-name "+image+" ") {
		t.Errorf("make image does not build %s: %v\n%s", image, err, out)
	}
	for file, want := range map[string]string{
		"CHANGELOG.md":                     "## " + version + " ",
		"cmd/shardwell-keeper/run.go":      `Version = "` + version + `"`,
		"cmd/shardwell-controller/main.go": `Version = "` + version + `"`,
		"internal/node/node.go":            `Version = "` + version + `"`,
		"deploy/Dockerfile":                "ARG VERSION=" + version + "\n",
		"deploy/helm/shardwell/Chart.yaml": "\nversion: " + version + "\n",
		"deploy/python/pyproject.toml":     `version = "` + version + `"`,
		"deploy/examples/get.yaml":         image + "\n",
		"deploy/examples/sidecar.yaml":     image + "\n",
		"deploy/examples/warm.yaml":        image + "\n",
		"docs/guides/kubernetes.md":        "$IMAGE:" + version + "\n",
	} {
		data, err := os.ReadFile(filepath.Join(root, file))
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(data), want) {
			t.Errorf("%s does not contain %q", file, want)
		}
	}
}
