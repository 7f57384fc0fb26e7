package chart_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/kubernetes/chart"
)

// GitOps tools apply every difference between two renders.
func TestRenderIsDeterministic(t *testing.T) {
	for _, values := range []string{"", everything, least} {
		if first, second := text(render(t, values)), text(render(t, values)); first != second {
			t.Errorf("two renders differ with values %q", values)
		}
	}
}

func TestAdmissionPolicyFollowsKubernetesVersion(t *testing.T) {
	for version, want := range map[string]bool{"v1.29.15": false, "v1.30.0-eks-036c24b": true, "v1.34.3": true} {
		r, err := chart.Render(chart.Options{Dir: dir(t), Version: version, Values: parse(t, "controller: {labelNodes: true}")})
		if got := slices.Contains(kinds(r), "ValidatingAdmissionPolicy/shardwell-controller"); err != nil || got != want {
			t.Errorf("Kubernetes %s: has policy = %v, %v; want %v", version, got, err, want)
		}
	}
}

func TestKeeperOutlastsSlowImagePull(t *testing.T) {
	match := regexp.MustCompile(`--reconnect-timeout=(\w+)`).FindStringSubmatch(text(render(t, "")))
	if match == nil {
		t.Fatal("the keeper has no reconnect timeout")
	}
	if timeout, err := time.ParseDuration(match[1]); err != nil || timeout <= 10*time.Minute {
		t.Errorf("reconnect timeout = %s, want more than 10m", match[1])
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
