package chart_test

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/shardwell/shardwell/e2e/kubernetes/chart"
)

func dir(t *testing.T) string {
	t.Helper()
	root, err := chart.Root()
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(root, "deploy", "helm", "shardwell")
}

// everything enables all optional features.
const everything = `
image: {tag: v1, digest: "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"}
imagePullSecrets: [{name: pull}]
cache: [{path: /nvme0/shardwell, size: 2Ti}, {path: /nvme1/shardwell}]
origin: {endpoint: "https://s3.example.com", region: eu-1, credentialsSecret: keys, caConfigMap: ca, dirs: [/lustre/data, {path: /lustre/runs, writable: true}]}
console: {passwordSecret: console}
config: {maxOriginRate: 10000000000, maxUpload: 1.5Gi, consistency: ttl=30s, weight: 2, noOwner: false, fileMode: '0440', uid: 1000,
  stagingDir: /nvme2/staging, consoleBind: '0.0.0.0:7952'}
topology: {rackLabel: example.com/rack}
csi: {config: {allowEndpoint: ["https://a.example.com", "https://b.example.com"], maxVolumes: 200, allowNodeIdentity: ["*=s3://public/", "team=*"]}}
keyring: {tlsSecret: peer-tls}
startupTaint: {enabled: true}
serviceAccount: {name: other, annotations: {eks.amazonaws.com/role-arn: "arn:aws:iam::1:role/x"}}
updateStrategy: {type: OnDelete, rollingUpdate: null}
nodeSelector: {gpu: "true"}
affinity: {nodeAffinity: {}}
podAnnotations: {a: b}
podLabels: {c: d}
extraVolumes: [{name: extra, secret: {secretName: extra}}]
extraVolumeMounts: [{name: extra, mountPath: /extra, readOnly: true}]
extraEnv: [{name: HTTPS_PROXY, value: "http://proxy:3128"}]
serviceMonitor: {enabled: true, labels: {release: prometheus}}
networkPolicy: {enabled: true}
controller: {labelNodes: true, snapshotter: {enabled: true}}
hostNetwork: false
keeper: {mode: Sidecar, reconnectTimeout: 2m, tag: v8}
listen: "::"
`

// least disables all optional features.
const least = `
topology: {zoneLabel: "", rackLabel: ""}
startupTaint: {enabled: false}
leaveOnRemoval: false
csiDriver: {tokenRequests: []}
keyring: {existingSecret: mine}
keeper: {mode: None}
controller: {enabled: false}
tolerations: []
`

// render renders the chart with the given YAML values.
func render(t *testing.T, values string) chart.Rendered {
	t.Helper()
	r, err := chart.Render(chart.Options{Dir: dir(t), Values: parse(t, values)})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func parse(t *testing.T, text string) map[string]any {
	t.Helper()
	var out map[string]any
	if err := yaml.Unmarshal([]byte(text), &out); err != nil {
		t.Fatal(err)
	}
	return out
}

// kinds lists the objects as KIND/NAME.
func kinds(r chart.Rendered) []string {
	var out []string
	for _, m := range r.Manifests {
		out = append(out, m.Kind+"/"+m.Metadata.Name)
	}
	return out
}

func TestObjects(t *testing.T) {
	const controller = "Deployment/shardwell-controller ServiceAccount/shardwell-controller " +
		"ClusterRole/shardwell-controller ClusterRoleBinding/shardwell-controller Role/shardwell-controller " +
		"RoleBinding/shardwell-controller ClusterRole/shardwell-view ClusterRole/shardwell-edit " +
		"Deployment/shardwell-volumes ServiceAccount/shardwell-volumes ClusterRole/shardwell-volumes " +
		"ClusterRoleBinding/shardwell-volumes Role/shardwell-volumes RoleBinding/shardwell-volumes " +
		"Namespace/shardwell-records Role/shardwell-records RoleBinding/shardwell-records " +
		"StorageClass/shardwell StorageClass/shardwell-secret "
	const role = "ClusterRole/shardwell ClusterRoleBinding/shardwell "
	for _, c := range []struct {
		name, values, want string
	}{
		{"by default", "", controller + "ResourceQuota/shardwell ServiceAccount/shardwell ConfigMap/shardwell ClusterRole/shardwell " +
			"ClusterRoleBinding/shardwell Service/shardwell-seeds DaemonSet/shardwell DaemonSet/shardwell-keeper CSIDriver/csi.shardwell.io"},
		{"everything", everything, controller + "ResourceQuota/shardwell NetworkPolicy/shardwell ServiceAccount/other ConfigMap/shardwell " +
			"ClusterRole/shardwell ClusterRoleBinding/shardwell Service/shardwell-seeds DaemonSet/shardwell CSIDriver/csi.shardwell.io ServiceMonitor/shardwell " +
			"ValidatingAdmissionPolicy/shardwell-controller ValidatingAdmissionPolicyBinding/shardwell-controller"},
		{"another priority", least + "priorityClassName: mine", role + "ServiceAccount/shardwell ConfigMap/shardwell Service/shardwell-seeds DaemonSet/shardwell CSIDriver/csi.shardwell.io"},
		{"the least", least, role + "ResourceQuota/shardwell ServiceAccount/shardwell ConfigMap/shardwell Service/shardwell-seeds DaemonSet/shardwell CSIDriver/csi.shardwell.io"},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := kinds(render(t, c.values))
			want := append(strings.Fields(c.want), "CustomResourceDefinition/datasets.shardwell.io")
			slices.Sort(got)
			slices.Sort(want)
			if !slices.Equal(got, want) {
				t.Errorf("objects are %v, want %v", got, want)
			}
		})
	}
}

// Object names follow the release name and fit in 63 characters.
func TestNames(t *testing.T) {
	for release, want := range map[string]string{"shardwell": "shardwell", "a": "a-shardwell", "my-shardwell": "my-shardwell", strings.Repeat("x", 53): strings.Repeat("x", 52)} {
		r, err := chart.Render(chart.Options{Dir: dir(t), Release: release, Namespace: "other"})
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range r.Manifests {
			if m.Kind == "CSIDriver" || m.Kind == "CustomResourceDefinition" {
				continue
			}
			if !strings.HasPrefix(m.Metadata.Name, want) || len(m.Metadata.Name) > 63 {
				t.Errorf("release %s: %s is called %s", release, m.Kind, m.Metadata.Name)
			}
			clusterScoped := regexp.MustCompile("^(Namespace|StorageClass|ClusterRole|ValidatingAdmissionPolicy)").MatchString(m.Kind)
			forRecords := m.Metadata.Namespace == want+"-records" && strings.HasPrefix(m.Kind, "Role")
			if m.Metadata.Namespace != "other" && !clusterScoped && !forRecords {
				t.Errorf("release %s: %s is in namespace %q", release, m.Kind, m.Metadata.Namespace)
			}
		}
	}
}

func TestSchemaRefuses(t *testing.T) {
	for _, c := range []struct{ values, wantErr string }{
		{`cache: []`, "cache"},
		{`cache: [{path: relative}]`, "path"},
		{`cache: [{path: /a, size: lots}]`, "size"},
		{`cache: [{path: "/a:b"}]`, "path"},
		{`cache: [{size: 1Gi}]`, "path"},
		{`advertise: "10.0.0.5:7946"`, "advertise"},
		{`advertise: 10.0.0.0/33`, "advertise"},
		{`pools: {a: {cache: []}}`, "selects every node"},
		{`pools: {keeper: {nodeSelector: {a: b}}}`, "keeper"},
		{`pools: {a: {nodeSelector: {a: b}, config: {chunkSize: 1Mi}}}`, "chunkSize"},
		{`pools: {a: {nodeSelector: {a: b}, cache: [{path: relative}]}}`, "path"},
		{`pools: {a: {nodeSelector: {a: b}, cache: [], config: {noOwner: false}}}`, "cannot own data"},
		{`{nodeSelector: {a: c}, pools: {a: {nodeSelector: {a: b}}}}`, "contradicts"},
		{`chache: []`, "chache"},
		{`origin: {endpoint: s3.example.com}`, "endpoint"},
		{`origin: {endpoint: "https://user:password@s3.example.com"}`, "endpoint"},
		{`origin: {endpoint: "https://s3.example.com/bucket"}`, "endpoint"},
		{`config: {cacheDir: /other}`, "cacheDir"},
		{`config: {secretFile: /etc/passwd}`, "secretFile"},
		{`config: {maxOriginRat: 1Gi}`, "maxOriginRat"},
		{`csi: {config: {kubeletDir: /x}}`, "kubeletDir"},
		{`csi: {config: {allowNodeIdentity: ["s3://data"]}}`, "allowNodeIdentity"},
		{`ports: {gossip: 0}`, "gossip"},
		{`ports: {metrics: "http"}`, "metrics"},
		{`image: {pullPolicy: Sometimes}`, "pullPolicy"},
		{`image: {digest: "sha256:1"}`, "digest"},
		{`updateStrategy: {type: Recreate}`, "updateStrategy"},
		{`updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}`, "updateStrategy"},
		{`terminationGracePeriodSeconds: 5`, "terminationGracePeriodSeconds"},
		{`updateStrategy: {rollingUpdate: {maxUnavailable: 0%}}`, "updateStrategy"},
		{`config: {stagingDir: staging}`, "stagingDir"},
		{`config: {consolePasswordFile: /etc/password}`, "consolePasswordFile"},
		{`origin: {dirs: [{path: /a, writeable: true}]}`, "dirs"},
		{`serviceAccount: {annotations: {iam.gke.io/gcp-service-account: a}}`, "set hostNetwork to false"},
		{`podLabels: {app.kubernetes.io/component: cache}`, "selects its Pods"},
		{`podAnnotations: {checksum/config: a}`, "another name"},
		{`config: {fileMode: 0644}`, "fileMode"},
		{`config: {consoleBind: "127.0.0.1:7948"}`, "repeat a port"},
		{`pools: {a: {nodeSelector: {a: b}, config: {weight: 17}}}`, "weight"},
		{`pools: {a: {nodeSelector: {a: b}, config: {memory: 16}}}`, "config.memory of the pool a"},
		{`csi: {config: {allowEndpoint: [minio.example.com]}}`, "allowEndpoint"},
		{`runDir: run`, "runDir"},
		{`keeper: {mode: Always}`, "mode"},
		{`keeper: {reconnectTimeout: soon}`, "reconnectTimeout"},
		{`csiDriver: {tokenRequests: [{audience: a, expirationSeconds: 10}]}`, "expirationSeconds"},
		{`resources: {limits: {memory: much}}`, "memory"},
	} {
		_, err := chart.Render(chart.Options{Dir: dir(t), Values: parse(t, c.values)})
		if err == nil || !strings.Contains(err.Error(), c.wantErr) {
			t.Errorf("%s: error is %v", c.values, err)
		}
	}
}

// The committed manifest must match the chart.
func TestPlainManifest(t *testing.T) {
	want, err := chart.Plain(dir(t))
	if err != nil {
		t.Fatal(err)
	}
	got, err := os.ReadFile(filepath.Join(dir(t), "..", "..", "manifests", "shardwell.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != string(want) {
		t.Error("deploy/manifests/shardwell.yaml is out of date: run `make manifests`")
	}
	if strings.Contains(string(got), "kind: Secret") {
		t.Error("the plain manifest holds a secret, which all its users would share")
	}
}

type container struct {
	Name            string   `json:"name"`
	Image           string   `json:"image"`
	Args            []string `json:"args"`
	Env             []any    `json:"env"`
	SecurityContext struct {
		Privileged             bool  `json:"privileged"`
		ReadOnlyRootFilesystem bool  `json:"readOnlyRootFilesystem"`
		Escalation             *bool `json:"allowPrivilegeEscalation"`
	} `json:"securityContext"`
	Resources    struct{ Requests, Limits map[string]any } `json:"resources"`
	VolumeMounts []struct {
		Name, MountPath, MountPropagation string
	} `json:"volumeMounts"`
}

type workload struct {
	Spec struct {
		Template struct {
			Spec struct {
				HostPID        bool                    `json:"hostPID"`
				InitContainers []container             `json:"initContainers"`
				Containers     []container             `json:"containers"`
				Volumes        []struct{ Name string } `json:"volumes"`
			} `json:"spec"`
		} `json:"template"`
	} `json:"spec"`
}

// containers returns all containers, including init containers.
func containers(t *testing.T, r chart.Rendered) []container {
	t.Helper()
	var out []container
	for _, m := range r.Manifests {
		var w workload
		if err := yaml.Unmarshal([]byte(m.Text), &w); err != nil {
			t.Fatal(err)
		}
		out = append(append(out, w.Spec.Template.Spec.InitContainers...), w.Spec.Template.Spec.Containers...)
	}
	return out
}

// Every container has memory bounds and a read-only root. Only those that mount are privileged.
func TestContainersAreConfined(t *testing.T) {
	mounters := []string{"node", "csi"}
	for _, values := range []string{"", everything, least, pooled} {
		for _, c := range containers(t, render(t, values)) {
			s := c.SecurityContext
			if !s.ReadOnlyRootFilesystem {
				t.Errorf("%s: the root file system can be written", c.Name)
			}
			if s.Privileged != slices.Contains(mounters, c.Name) {
				t.Errorf("%s: privileged is %v", c.Name, s.Privileged)
			}
			if !s.Privileged && (s.Escalation == nil || *s.Escalation) {
				t.Errorf("%s: may escalate", c.Name)
			}
			if c.Resources.Limits["memory"] == nil || c.Resources.Requests["memory"] == nil {
				t.Errorf("%s: no request or limit for memory", c.Name)
			}
		}
	}
}

// Only the daemon needs the host's PID namespace.
func TestHostPID(t *testing.T) {
	for values, want := range map[string]int{"": 1, "keeper: {mode: Sidecar}": 1, "hostPID: false": 0} {
		got := 0
		for _, m := range render(t, values).Manifests {
			var w workload
			if err := yaml.Unmarshal([]byte(m.Text), &w); err != nil {
				t.Fatal(err)
			}
			if w.Spec.Template.Spec.HostPID {
				got++
			}
		}
		if got != want {
			t.Errorf("%q: %d DaemonSets use hostPID, want %d", values, got, want)
		}
	}
}

// Every volume is mounted and every mount has a volume.
func TestVolumesMatch(t *testing.T) {
	for _, values := range []string{"", everything, least, pooled} {
		for _, m := range render(t, values).Manifests {
			var w workload
			if err := yaml.Unmarshal([]byte(m.Text), &w); err != nil {
				t.Fatal(err)
			}
			spec := w.Spec.Template.Spec
			used, there := map[string]bool{}, map[string]bool{}
			for _, c := range append(spec.InitContainers, spec.Containers...) {
				for _, v := range c.VolumeMounts {
					used[v.Name] = true
				}
			}
			for _, v := range spec.Volumes {
				there[v.Name] = true
				if !used[v.Name] {
					t.Errorf("%s: unused volume %s", m.Metadata.Name, v.Name)
				}
			}
			for name := range used {
				if !there[name] {
					t.Errorf("%s: there is no volume %s", m.Metadata.Name, name)
				}
			}
		}
	}
}

// binary returns $SHARDWELL_BIN or builds shardwell.
func binary(t *testing.T) string {
	t.Helper()
	if bin := os.Getenv("SHARDWELL_BIN"); bin != "" {
		return bin
	}
	return build(t, "shardwell")
}

func build(t *testing.T, name string) string {
	t.Helper()
	root, err := chart.Root()
	if err != nil {
		t.Fatal(err)
	}
	bin := filepath.Join(t.TempDir(), name)
	cmd := exec.Command("go", "build", "-ldflags=-s", "-o", bin, "./cmd/"+name)
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	return bin
}

var (
	flagLine = regexp.MustCompile(`(?m)^\s+(?:-\w, )?--?([a-z0-9-]+)`)
	ours     = regexp.MustCompile(`/shardwell(:|@)`)
)

// flags returns the flags in a command's help.
func flags(t *testing.T, bin string, command ...string) []string {
	t.Helper()
	help := "--help-all"
	if name := filepath.Base(bin); name == "shardwell-keeper" || name == "shardwell-controller" {
		help = "--help"
	}
	out, err := exec.Command(bin, slices.Concat(command, []string{help})...).CombinedOutput()
	if err != nil {
		t.Fatalf("%v --help: %v\n%s", command, err, out)
	}
	var names []string
	for _, m := range flagLine.FindAllStringSubmatch(string(out), -1) {
		names = append(names, m[1])
	}
	if len(names) == 0 {
		t.Fatalf("%v --help lists no flag:\n%s", command, out)
	}
	return names
}

// Every container argument must be a flag of its command.
func TestArgumentsAreFlags(t *testing.T) {
	bin := binary(t)
	others := map[string]string{"keeper": build(t, "shardwell-keeper"), "controller": build(t, "shardwell-controller")}
	others["csi-controller"] = others["controller"]
	seen := 0
	for _, values := range []string{"", everything, least, pooled} {
		for _, c := range containers(t, render(t, values)) {
			if !ours.MatchString(c.Image) {
				continue
			}
			bin := cmp.Or(others[c.Name], bin)
			words := 0
			for words < len(c.Args) && !strings.HasPrefix(c.Args[words], "-") {
				words++
			}
			known := flags(t, bin, c.Args[:words]...)
			for _, a := range c.Args[words:] {
				name, _, _ := strings.Cut(strings.TrimPrefix(a, "--"), "=")
				if !strings.HasPrefix(a, "--") || !slices.Contains(known, name) {
					t.Errorf("%s: %q is not a flag of %s %s", c.Name, a, filepath.Base(bin), strings.Join(c.Args[:words], " "))
				}
				seen++
			}
		}
	}
	if seen < 20 {
		t.Errorf("only %d arguments were checked", seen)
	}
}

// The binary must accept the rendered configuration.
func TestValuesOfArguments(t *testing.T) {
	bin := binary(t)
	cases := []string{"", everything, least, pooled}
	for _, name := range providers {
		cases = append(cases, providerFile(t, name))
	}
	for _, values := range cases {
		if err := loadOptions(t, bin, render(t, values)); err != nil {
			t.Error(err)
		}
	}
}

// loadOptions returns the errors that the binary finds in the options of the daemon and the driver.
func loadOptions(t *testing.T, bin string, r chart.Rendered) (failures error) {
	t.Helper()
	files := t.TempDir()
	load := func(args ...string) {
		out, err := exec.Command(bin, append([]string{"config"}, args...)...).CombinedOutput()
		if err != nil {
			failures = errors.Join(failures, fmt.Errorf("%v: %w\n%s", args, err, out))
		}
	}
	for _, m := range r.Manifests {
		if m.Kind != "ConfigMap" {
			continue
		}
		for name, text := range decode[struct{ Data map[string]string }](t, m).Data {
			if err := os.WriteFile(filepath.Join(files, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		load("--config=" + filepath.Join(files, "csi.yaml"))
	}
	for _, c := range containers(t, r) {
		if c.Name != "node" {
			continue
		}
		var args []string
		for _, a := range c.Args[1:] {
			if strings.HasPrefix(a, "--config=") {
				a = "--config=" + filepath.Join(files, "node.yaml")
			}
			args = append(args, strings.NewReplacer("$(NODE_NAME)", "node-1", "$(POD_IP)", "10.0.0.1").Replace(a))
		}
		load(args...)
	}
	return failures
}

func TestNotes(t *testing.T) {
	if notes := render(t, "").Notes; !strings.Contains(notes, "shardwell-keyring") || !strings.Contains(notes, "pod-security") {
		t.Errorf("notes are:\n%s", notes)
	}
	for _, upgrade := range []bool{false, true} {
		r, err := chart.Render(chart.Options{Dir: dir(t), Upgrade: upgrade})
		if err != nil || strings.Contains(r.Notes, "Keeper Pods were not replaced") != upgrade {
			t.Errorf("upgrade %v: %v, notes are:\n%s", upgrade, err, r.Notes)
		}
	}
}

// The snapshotter does not work without CRDs that many clusters lack.
func TestSidecars(t *testing.T) {
	for values, want := range map[string]string{"": "provisioner resizer", everything: "provisioner resizer snapshotter"} {
		var names []string
		for _, c := range containers(t, render(t, values)) {
			if !slices.Contains(c.Args, "--leader-election") {
				continue
			}
			names = append(names, c.Name)
			if len(c.Env) > 0 {
				t.Errorf("%s inherits the origin's proxy: %v", c.Name, c.Env)
			}
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("sidecars = %q, want %q", got, want)
		}
	}
}
