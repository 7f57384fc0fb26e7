// Package pods_test installs the chart in a real Kubernetes cluster and verifies the checksums of
// everything that Pods read. The tests share one cluster and run sequentially.
package pods_test

import (
	"archive/tar"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/kubernetes/chart"
	"github.com/shardwell/shardwell/e2e/kubernetes/kube"
	"github.com/shardwell/shardwell/e2e/origin"
)

// Each test uses its own prefix. Only selected accounts may read the private bucket.
const (
	bucket  = "data"
	private = "private"
)

// accounts maps unprivileged origin accounts to their secret keys.
var accounts = map[string]string{
	"first": "key-of-first-0123456789", "second": "key-of-second-0123456789", "trainer": "key-of-trainer-0123456789",
}

// Namespaces for Shardwell and for restricted Pods.
const (
	system = "shardwell"
	users  = "users"
)

// setUpTime is the installation timeout.
const setUpTime = 15 * time.Minute

// environment is shared by all tests.
type environment struct {
	cage   *cage.Cage
	origin *origin.Origin
	node   *kube.Node
	tools  cluster.Tools
	root   string // repository root
	image  string // Shardwell image name and tag
}

var w environment

func TestMain(m *testing.M) {
	code, err := runAll(m)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

func runAll(m *testing.M) (code int, err error) {
	if w.tools, err = cluster.Prepare(); err != nil {
		return 1, err
	}
	if w.root, err = chart.Root(); err != nil {
		return 1, err
	}
	setup := exec.Command(filepath.Join(w.root, "e2e", "kubernetes", "build.sh"))
	setup.Stdout, setup.Stderr = os.Stderr, os.Stderr
	if err := setup.Run(); err != nil {
		return 1, fmt.Errorf("e2e/kubernetes/build.sh: %w", err)
	}
	archive := os.Getenv("SHARDWELL_IMAGE")
	if archive == "" {
		return 1, errors.New("SHARDWELL_IMAGE is not set: use `make e2e-kubernetes`")
	}
	if w.image, err = nameOf(archive); err != nil {
		return 1, err
	}
	defer func() { err = errors.Join(err, stop()) }()
	if err := start(archive); err != nil {
		return 1, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), setUpTime)
	defer cancel()
	if err := install(ctx); err != nil {
		return 1, fmt.Errorf("%w\n%s", err, diagnosis())
	}
	return m.Run(), nil
}

func start(archive string) (err error) {
	if w.cage, err = cage.New(); err != nil {
		return err
	}
	w.cage.KeepDir = os.Getenv("E2E_KEEP") != ""
	if w.origin, err = origin.Start(w.cage, origin.Options{Bin: w.tools.Versitygw, Users: accounts}); err != nil {
		return err
	}
	for _, name := range []string{bucket, private} {
		if err := w.origin.MakeBucket(context.Background(), name); err != nil {
			return err
		}
	}
	if w.node, err = kube.New(w.cage, archive); err != nil {
		return err
	}
	return w.node.Reach(w.origin.Host)
}

func stop() error {
	var errs []error
	if w.node != nil {
		errs = append(errs, w.node.Stop())
	}
	if w.origin != nil {
		errs = append(errs, w.origin.Close())
	}
	if w.cage != nil {
		errs = append(errs, w.cage.Close())
	}
	return errors.Join(errs...)
}

// nameOf returns the image name in an archive.
func nameOf(archive string) (string, error) {
	f, err := os.Open(archive)
	if err != nil {
		return "", err
	}
	defer f.Close()
	for r := tar.NewReader(f); ; {
		h, err := r.Next()
		if err != nil {
			return "", fmt.Errorf("%s: no index: %w", archive, err)
		}
		if h.Name != "index.json" {
			continue
		}
		var index struct {
			Manifests []struct{ Annotations map[string]string }
		}
		if err := json.NewDecoder(r).Decode(&index); err != nil || len(index.Manifests) != 1 {
			return "", fmt.Errorf("%s: index: %w", archive, err)
		}
		return index.Manifests[0].Annotations["io.containerd.image.name"], nil
	}
}

// values returns the chart values.
func values() string {
	repository, tag, _ := strings.Cut(w.image, ":")
	return fmt.Sprintf(`
image: {repository: %s, tag: %q, pullPolicy: Never}
origin: {endpoint: %q, region: %s, credentialsSecret: origin}
cache: [{path: /var/lib/shardwell/cache, size: 4Gi}]
# A short authTtl makes revocation fast.
config: {minFree: 64Mi, originTimeout: 20s, authTtl: 3s}
csi: {config: {stsEndpoint: "http://%s:%d", allowNodeIdentity: ["users=s3://data/", "users=s3://later/", "default=*"]}}
startupTaint: {enabled: true}
topology: {rackLabel: example.com/rack}
resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 1Gi}}
# There is no registry for the sidecar images.
registrar: {enabled: false}
livenessProbe: {enabled: false}
# There is no kube-proxy, so Pods need the API server's real address.
extraEnv: [{name: KUBERNETES_SERVICE_HOST, value: %q}, {name: KUBERNETES_SERVICE_PORT, value: "6443"}]
`, repository, tag, w.origin.Endpoint(), origin.Region, w.origin.Host.IP, stsPort, w.node.Host.IP)
}

// install creates the namespaces and credentials and installs the chart.
func install(ctx context.Context) error {
	objects := fmt.Sprintf(`
apiVersion: v1
kind: Namespace
metadata: {name: %s, labels: {pod-security.kubernetes.io/enforce: privileged}}
---
apiVersion: v1
kind: Namespace
metadata: {name: %s, labels: {pod-security.kubernetes.io/enforce: restricted}}
---
apiVersion: v1
kind: Secret
metadata: {name: origin, namespace: %s}
stringData:
  credentials: |
    [default]
    aws_access_key_id = %s
    aws_secret_access_key = %s
`, system, users, system, w.origin.AccessKey, w.origin.SecretKey)
	if _, err := w.node.Run(ctx, strings.NewReader(objects), "kubectl", "apply", "-f", "-"); err != nil {
		return err
	}
	for _, ns := range []string{system, users} {
		for {
			_, err := w.node.Run(ctx, nil, "kubectl", "-n", ns, "get", "serviceaccount", "default")
			if err == nil {
				break
			}
			if ctx.Err() != nil {
				return err
			}
			time.Sleep(200 * time.Millisecond)
		}
	}
	return helm("install")
}

// helm installs, upgrades or uninstalls the release.
func helm(verb string, more ...string) error {
	args := []string{"helm", verb, "shardwell", "--namespace", system, "--timeout", "5m", "--wait"}
	if verb != "uninstall" {
		file := filepath.Join(w.cage.Dir, "values.yaml")
		if err := os.WriteFile(file, []byte(values()), 0o600); err != nil {
			return err
		}
		args = append(args, "--values", file, filepath.Join(w.root, "deploy", "helm", "shardwell"))
	}
	_, err := run("", append(args, more...)...)
	return err
}

// diagnosis returns the cluster's state and logs.
func diagnosis() string {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var out strings.Builder
	for _, args := range [][]string{
		{"get", "pods", "-A", "-o", "wide"}, {"get", "events", "-A", "--sort-by=.lastTimestamp"},
		{"-n", system, "describe", "pods"},
		{"-n", system, "logs", "daemonset/shardwell", "--all-containers", "--prefix", "--tail=60"},
	} {
		text, err := w.node.Run(ctx, nil, append([]string{"kubectl"}, args...)...)
		fmt.Fprintf(&out, "==> kubectl %s (%v)\n%s\n", strings.Join(args, " "), err, tail(text, 60))
	}
	out.WriteString(w.node.Logs(5))
	return out.String()
}

// tail returns the last lines of text, without the expected DNS errors.
func tail(text string, lines int) string {
	all := slices.DeleteFunc(strings.Split(strings.TrimRight(text, "\n"), "\n"), func(line string) bool {
		return strings.Contains(line, "cannot resolve seed")
	})
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}
