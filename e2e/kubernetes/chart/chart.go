// Package chart validates values and renders the Helm chart with the Helm library. It does not
// contact a cluster, so by default the lookup function finds nothing.
package chart

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	helmchart "helm.sh/helm/v4/pkg/chart"
	"helm.sh/helm/v4/pkg/chart/common"
	"helm.sh/helm/v4/pkg/chart/common/util"
	"helm.sh/helm/v4/pkg/chart/v2/loader"
	"helm.sh/helm/v4/pkg/engine"
	release "helm.sh/helm/v4/pkg/release/v1"
	order "helm.sh/helm/v4/pkg/release/v1/util"
	"sigs.k8s.io/yaml"
)

// Options configures Render.
type Options struct {
	Dir       string         // chart path
	Release   string         // defaults to "shardwell"
	Namespace string         // defaults to "shardwell"
	Values    map[string]any // overrides for values.yaml
	Upgrade   bool           // render an upgrade instead of an installation
	APIs      []string       // additional API versions, such as monitoring.coreos.com/v1
	Version   string         // of Kubernetes; defaults to 1.30.0, which supports every object in the chart

	Cluster engine.ClientProvider // answers the lookup function, if not nil
}

// Rendered is the output of a chart.
type Rendered struct {
	Manifests []Manifest // in installation order
	Notes     string
}

// A Manifest is one rendered object.
type Manifest struct {
	File string // chart path
	Text string // YAML with comments
	Object
}

// Object holds the fields common to all Kubernetes objects.
type Object struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Metadata   struct {
		Name        string            `json:"name"`
		Namespace   string            `json:"namespace"`
		Labels      map[string]string `json:"labels"`
		Annotations map[string]string `json:"annotations"`
	} `json:"metadata"`
}

// Root returns the root of the repository that contains the working directory.
func Root() (string, error) {
	dir, err := os.Getwd()
	for err == nil {
		if _, err := os.Stat(filepath.Join(dir, "deploy", "helm")); err == nil {
			return dir, nil
		}
		if dir == filepath.Dir(dir) {
			return "", errors.New("chart: not within the repository")
		}
		dir = filepath.Dir(dir)
	}
	return "", err
}

// Render renders a chart. It returns an error if the values violate the schema.
func Render(o Options) (Rendered, error) {
	c, err := loader.LoadDir(o.Dir)
	if err != nil {
		return Rendered{}, fmt.Errorf("chart: load %s: %w", o.Dir, err)
	}
	rel := common.ReleaseOptions{Name: o.Release, Namespace: o.Namespace, Revision: 1, IsInstall: !o.Upgrade, IsUpgrade: o.Upgrade}
	if rel.Name == "" {
		rel.Name = "shardwell"
	}
	if rel.Namespace == "" {
		rel.Namespace = "shardwell"
	}
	version, err := common.ParseKubeVersion(cmp.Or(o.Version, "1.30.0"))
	if err != nil {
		return Rendered{}, fmt.Errorf("chart: %w", err)
	}
	caps := *common.DefaultCapabilities
	caps.KubeVersion = *version
	caps.APIVersions = append(append(common.VersionSet{}, caps.APIVersions...), o.APIs...)
	values, err := util.ToRenderValues(c, o.Values, rel, &caps)
	if err != nil {
		return Rendered{}, fmt.Errorf("chart: values: %w", err)
	}
	render := engine.Engine{Strict: true}.Render
	if o.Cluster != nil {
		render = func(c helmchart.Charter, values common.Values) (map[string]string, error) {
			return engine.RenderWithClientProvider(c, values, o.Cluster)
		}
	}
	files, err := render(c, values)
	if err != nil {
		return Rendered{}, fmt.Errorf("chart: %w", err)
	}
	var out Rendered
	for name, text := range files {
		if strings.HasSuffix(name, "NOTES.txt") {
			out.Notes = text
			delete(files, name)
		}
	}
	hooks, sorted, err := order.SortManifests(files, caps.APIVersions, order.InstallOrder)
	if err != nil {
		return Rendered{}, fmt.Errorf("chart: %w", err)
	}
	if len(hooks) > 0 {
		return Rendered{}, fmt.Errorf("chart: %s is a hook, which plain manifests cannot have", hookNames(hooks))
	}
	for _, m := range sorted {
		one := Manifest{File: m.Name, Text: strings.TrimSpace(m.Content) + "\n"}
		if err := yaml.Unmarshal([]byte(m.Content), &one.Object); err != nil {
			return Rendered{}, fmt.Errorf("chart: %s: %w", m.Name, err)
		}
		out.Manifests = append(out.Manifests, one)
	}
	return out, nil
}

func hookNames(hooks []*release.Hook) string {
	var names []string
	for _, h := range hooks {
		names = append(names, h.Name)
	}
	return strings.Join(names, ", ")
}

// header starts the plain manifest.
const header = `# Generated from the Helm chart by "make manifests". Do not edit.
# Set options such as endpoint and allowNodeIdentity in a copy of the ConfigMap. To install:
#   kubectl create namespace shardwell --save-config
#   kubectl -n shardwell create secret generic shardwell-keyring --from-literal=secret="$(openssl rand -hex 32)"
#   kubectl apply -f shardwell.yaml
`

// namespace permits privileged Pods.
const namespace = `apiVersion: v1
kind: Namespace
metadata:
  name: shardwell
  labels:
    pod-security.kubernetes.io/enforce: privileged
`

// Plain returns the manifest for installation without Helm. It uses default values and omits the
// cluster secret.
func Plain(dir string) ([]byte, error) {
	r, err := Render(Options{Dir: dir})
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	_, _ = io.WriteString(&out, header+"---\n"+namespace)
	for _, m := range r.Manifests {
		_, _ = io.WriteString(&out, "---\n")
		for line := range strings.Lines(m.Text) {
			// Drop Helm's own labels and comments.
			if strings.Contains(line, "app.kubernetes.io/managed-by: Helm") || strings.Contains(line, "helm.sh/chart:") || strings.HasPrefix(line, "# Source: ") {
				continue
			}
			out.WriteString(line)
		}
	}
	return out.Bytes(), nil
}
