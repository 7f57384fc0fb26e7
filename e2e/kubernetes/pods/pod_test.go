package pods_test

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
)

// A pod describes a single-container Pod. By default it meets the restricted Pod Security profile.
type pod struct {
	name     string
	ns       string // defaults to users
	node     string // defaults to env.node
	script   string // shell script
	volume   string // YAML; may be empty
	mount    string // defaults to "mountPath: /data, readOnly: true"
	mounts   string // additional volume mounts
	volumes  string
	security string // Pod security context; defaults to a non-root user
	account  string // service account
}

func (p pod) namespace() string { return cmp.Or(p.ns, users) }

func (p pod) uri() string { return core(p.namespace(), "pods/"+p.name) }

func (p pod) uid(t *testing.T) string {
	t.Helper()
	return field(t, p.uri(), "{.metadata.uid}")
}

// log returns the output of the Pod's main container, or the error response.
func (p pod) log() string {
	out, _ := env.kube.Get(p.uri() + "/log")
	return out
}

func (p pod) yaml() string {
	mounts, volumes := p.mounts, p.volumes
	if p.volume != "" {
		mounts = "{name: data, " + cmp.Or(p.mount, "mountPath: /data, readOnly: true") + "}," + mounts
		volumes = p.volume + "," + volumes
	}
	return fmt.Sprintf(`
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: %s}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  nodeSelector: {kubernetes.io/hostname: %s}
  serviceAccountName: %s
  securityContext: {%s}
  containers:
    - name: c
      image: busybox:1
      imagePullPolicy: Never
      command: [sh, -c, %q]
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      volumeMounts: [%s]
  volumes: [%s]
`, p.name, p.namespace(), cmp.Or(p.node, env.node.Name), cmp.Or(p.account, "default"),
		cmp.Or(p.security, "runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, seccompProfile: {type: RuntimeDefault}"),
		p.script, mounts, volumes)
}

// inline returns an inline volume for a prefix of the test bucket.
func inline(prefix string, attributes ...string) string {
	return fmt.Sprintf("{name: data, csi: {driver: csi.shardwell.io, readOnly: true, volumeAttributes: {%s}}}",
		strings.Join(append([]string{"bucketName: " + bucket, fmt.Sprintf("prefix: %q", unique(prefix))}, attributes...), ", "))
}

// create creates a Pod and returns it.
func create(t *testing.T, p pod) pod {
	t.Helper()
	apply(t, p.yaml())
	return p
}

// onEachNode returns a copy of p for each worker.
func onEachNode(p pod) []pod {
	var pods []pod
	for _, n := range env.kube.Workers {
		c := p
		c.name, c.node = p.name+"-"+n.Name, n.Name
		pods = append(pods, c)
	}
	return pods
}

func phase(t *testing.T, p pod) string {
	t.Helper()
	return field(t, p.uri(), "{.status.phase}")
}

// runPods runs Pods to success and returns their logs by name.
func runPods(t *testing.T, pods ...pod) map[string]string {
	t.Helper()
	var objects []string
	for _, p := range pods {
		objects = append(objects, p.yaml())
	}
	apply(t, strings.Join(objects, "---"))
	out := map[string]string{}
	for _, p := range pods {
		waitEnd(t, p)
		out[p.name] = p.log()
	}
	return out
}

// waitEnd waits until a Pod has succeeded.
func waitEnd(t *testing.T, p pod) {
	t.Helper()
	var got string
	poll(func() bool { got = phase(t, p); return got == "Succeeded" || got == "Failed" })
	if got != "Succeeded" {
		output, _ := run("", "kubectl", "-n", p.namespace(), "logs", p.name, "--all-containers", "--prefix")
		fail(t, "pod %s is %s:\n%s%s", p.name, got, events(t, p.uri()), output)
	}
}

func waitReady(t *testing.T, p pod) {
	t.Helper()
	waitField(t, p.uri(), readyStatus, "True")
}

// mounts returns the mountinfo lines under the kubelet directory of env.node.
func mounts(t *testing.T) string {
	t.Helper()
	out, err := runOn(env.node, "", "sed", "-n", `\| /var/lib/kubelet/|p`, "/proc/1/mountinfo")
	must(t, err)
	return out
}
