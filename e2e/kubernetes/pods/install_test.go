package pods_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/shardwell/shardwell/e2e/origin"
)

// values returns the chart values that the tests add to those of the quick start.
func values() string {
	return fmt.Sprintf(`
origin: {endpoint: %q, region: %s}
cache: [{path: /var/lib/shardwell/cache, size: 4Gi, requireParent: true}]
# A short authTtl makes revocation fast. versitygw changes the times of noncurrent versions.
config: {minFree: 64Mi, originTimeout: 20s, authTtl: 3s, trustEtags: true}
csi:
  config:
    stsEndpoint: http://%s:%d
    allowNodeIdentity: ["*=s3://datasets/", "default=*"]
    allowNodeWrites: ["*=s3://checkpoints/"]
controller:
  verifyInterval: 2s
  labelNodes: true
  namespaceLimits: {users: 128Mi}
  snapshotter: {enabled: true}
  nodeSelector: {kubernetes.io/hostname: node-2}
startupTaint: {enabled: true}
topology: {rackLabel: example.com/rack}
# The workers share one cache, so that data passes between them. TestZones removes this.
extraEnv: [{name: SHARDWELL_ZONE, value: shared}]
resources: {requests: {cpu: 50m, memory: 128Mi}, limits: {memory: 1Gi}}
updateStrategy: {rollingUpdate: {maxUnavailable: 2}}
`, env.origin.Endpoint(), origin.Region, env.origin.Host.IP, stsPort)
}

// credentialsFile returns an AWS credentials file with full access to the origin.
func credentialsFile() string {
	return fmt.Sprintf("[default]\naws_access_key_id = %s\naws_secret_access_key = %s\n",
		env.origin.AccessKey, env.origin.SecretKey)
}

// repository returns the name of the Shardwell image without a tag.
func repository() string { return env.kube.Registry + "/shardwell" }

// shell runs a script in a scratch directory in which the commands of the guide work. The
// wrappers select the repository, allow a registry without TLS and add the test's values.
func shell(script string) error {
	const prelude = `root=$1
cd "$2"
ln -sft . "$root/bin" "$root/deploy"
make() { command make -C "$root" "$@"; }
skopeo() { command skopeo "$@" --dest-tls-verify=false; }
helm() { command helm "$@" --values test-values.yaml; }
`
	_, err := run("", "bash", "-euc", prelude+script, "bash", env.tools.Root, env.cage.Dir)
	return err
}

// quickStart returns the commands in the Install section of the Kubernetes guide.
func quickStart() (string, error) {
	guide, err := os.ReadFile(filepath.Join(env.tools.Root, "docs", "guides", "kubernetes.md"))
	if err != nil {
		return "", err
	}
	_, section, _ := strings.Cut(string(guide), "\n## Install\n")
	section, _, _ = strings.Cut(section, "\n##")
	var script strings.Builder
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		script.WriteString(block[1])
	}
	if script.Len() == 0 {
		return "", errors.New("the Install section of the guide has no commands")
	}
	return strings.NewReplacer("registry.example.com", env.kube.Registry, "$HOME/.aws/", "").Replace(script.String()), nil
}

// install builds, pushes and installs Shardwell with the commands of the quick start. It also
// installs the third-party controllers and creates the namespaces and classes of the tests.
func install() error {
	for name, text := range map[string]string{"test-values.yaml": values(), "credentials": credentialsFile(), "classes.yaml": classes} {
		if err := os.WriteFile(filepath.Join(env.cage.Dir, name), []byte(text), 0o600); err != nil {
			return err
		}
	}
	script, err := quickStart()
	if err != nil {
		return err
	}
	return shell(`kubectl create -f "$root/.cache/kubernetes/addons.yaml"
kubectl create namespace training
kubectl create namespace users
kubectl label namespace users pod-security.kubernetes.io/enforce=restricted
kubectl -n users create rolebinding alice --clusterrole=edit --user=alice
` + script + "kubectl create -f classes.yaml")
}

// helmUpgrade upgrades or reinstalls the release with additional arguments.
func helmUpgrade(args ...string) error {
	return shell("helm upgrade --install shardwell deploy/helm/shardwell --namespace shardwell --wait " +
		"--values values.yaml --set image.repository=" + repository() + " " + strings.Join(args, " "))
}

// helmUninstall removes the release and waits until its objects and registrations are gone.
func helmUninstall() error {
	if _, err := run("", "helm", "uninstall", "shardwell", "--namespace", system, "--wait"); err != nil {
		return err
	}
	return waitEmpty(
		func() (string, error) { return env.kube.Field(core(system, "pods"), itemNames) },
		func() (string, error) { return env.kube.Field(csiNodes, "{.items[*].spec.drivers[*].name}") },
		func() (string, error) {
			return run("", "kubectl", "get", "-A", "-o", "name", "-l", "app.kubernetes.io/name=shardwell",
				"all,configmaps,serviceaccounts,quota,roles,rolebindings,clusterroles,clusterrolebindings,"+
					"csidrivers,storageclasses,validatingadmissionpolicies,validatingadmissionpolicybindings")
		},
	)
}

// uninstall checks that the objects and node labels of all tests were deleted, removes the release,
// and checks that no mount remains.
func uninstall() error {
	err := waitEmpty(
		func() (string, error) { return env.kube.Field(core(users, "pods"), itemNames) },
		func() (string, error) { return env.kube.Field(core("default", "pods"), itemNames) },
		func() (string, error) { return env.kube.Field(core(training, "pods"), itemNames) },
		func() (string, error) {
			return run("", "kubectl", "get", "-A", "-o", "name", "pv,datasets,volumesnapshotcontents,volumegroupsnapshotcontents")
		},
		func() (string, error) {
			labels, err := env.kube.Field("/api/v1/nodes", "{.items[*].metadata.labels}")
			return regexp.MustCompile(`[^"]*dataset\.shardwell\.io[^"]*`).FindString(labels), err
		},
	)
	err = errors.Join(err, helmUninstall())
	for _, n := range env.kube.Workers {
		err = errors.Join(err, waitEmpty(func() (string, error) {
			return runOn(n, "", "sed", "-n", "/ - fuse/p", "/proc/1/mountinfo")
		}))
	}
	return err
}

// waitEmpty waits until each function returns an empty list.
func waitEmpty(lists ...func() (string, error)) (err error) {
	for _, list := range lists {
		var left string
		if !poll(func() bool { left, err = list(); return err == nil && left == "" }) {
			return errors.Join(err, fmt.Errorf("not removed: %s", left))
		}
	}
	return nil
}
