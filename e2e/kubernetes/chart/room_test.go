package chart_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	"sigs.k8s.io/yaml"
)

// The script lists the nodes on which the chart's default Pods do not fit.
func TestNodesWithoutRoom(t *testing.T) {
	// What the chart leaves of a node with 4 cores and 15 GiB.
	millicores, bytes := int64(4000), int64(15<<30)
	for _, ds := range objectsOf[appsv1.DaemonSet](t, render(t, ""), "DaemonSet") {
		for _, c := range ds.Spec.Template.Spec.Containers {
			millicores -= c.Resources.Requests.Cpu().MilliValue()
			bytes -= c.Resources.Requests.Memory().Value()
		}
	}
	const half, most = "resources: {requests: {memory: 7Gi}}", "resources: {requests: {memory: 13Gi}}"
	const exact = `containers: [{resources: {requests: {cpu: %dm, memory: "%d"}}}]`
	cases := map[string]struct {
		spec, labels string
		pods         int
		listed       bool
	}{
		"empty":     {},
		"exact":     {spec: fmt.Sprintf(exact, millicores, bytes), pods: 1},
		"cpu":       {spec: fmt.Sprintf(exact, millicores+1, bytes), pods: 1, listed: true},
		"memory":    {spec: fmt.Sprintf(exact, millicores, bytes+1), pods: 1, listed: true},
		"two":       {spec: "containers: [{" + half + "}]", pods: 2, listed: true},
		"many":      {spec: "containers: [{}]", pods: 9, listed: true},
		"init":      {spec: "containers: [{" + half + "}], initContainers: [{" + half + "}]", pods: 1},
		"big-init":  {spec: "containers: [{}], initContainers: [{" + most + "}]", pods: 1, listed: true},
		"sidecar":   {spec: "containers: [{" + half + "}], initContainers: [{restartPolicy: Always, " + half + "}]", pods: 1, listed: true},
		"overhead":  {spec: "containers: [{" + half + "}], overhead: {memory: 7G}", pods: 1, listed: true},
		"pod-level": {spec: "containers: [{}], " + most, pods: 1, listed: true},
		"upgrade":   {spec: "containers: [{" + most + "}]", pods: 1, labels: "app.kubernetes.io/name: shardwell, app.kubernetes.io/component: node"},
	}
	items := make(map[string]string)
	for name, c := range cases {
		items["nodes"] += fmt.Sprintf(`{metadata: {name: %s}, status: {allocatable: {cpu: "4", memory: 15Gi, pods: "10"}}},`, name)
		items["pods"] += strings.Repeat(fmt.Sprintf("{metadata: {labels: {%s}}, spec: {nodeName: %s, %s}},", c.labels, name, c.spec), c.pods)
	}
	kubectl := "#!/bin/sh\n"
	for kind, text := range items {
		list, err := yaml.YAMLToJSON([]byte("items: [" + text + "]"))
		if err != nil {
			t.Fatal(err)
		}
		kubectl += fmt.Sprintf("[ $2 != %s ] || echo '%s'\n", kind, list)
	}
	bin := t.TempDir()
	if err := os.WriteFile(filepath.Join(bin, "kubectl"), []byte(kubectl), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	out, err := exec.Command(filepath.Join(dir(t), "../../providers/nodes-without-room"), "500m", "2Gi").CombinedOutput()
	if err == nil {
		t.Error("the script succeeded")
	}
	for name, c := range cases {
		if strings.Contains("\n"+string(out), "\n"+name+" lacks") != c.listed {
			t.Errorf("%s: listed is not %v:\n%s", name, c.listed, out)
		}
	}
}
