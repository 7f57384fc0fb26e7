//go:build apiserver

package main

import (
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-logr/logr"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	ctrllog "sigs.k8s.io/controller-runtime/pkg/log"

	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

const (
	controllerUser = "system:serviceaccount:shardwell:shardwell-controller"
	waitTimeout    = 5 * time.Minute
)

// auditPolicy records the controller's writes other than leader election.
const auditPolicy = `
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  - {level: None, resources: [{group: coordination.k8s.io}]}
  - {level: Metadata, users: ["` + controllerUser + `"], verbs: [create, update, patch, delete]}
`

// A cluster is an API server with the chart installed, an S3 server and two daemons. There is no
// kubelet. The user "alice" has the standard role edit in the namespace "team".
//
// "make e2e-controller" puts the binaries in PATH and sets KUBEBUILDER_ASSETS.
type cluster struct {
	testing.TB
	dir          string
	origin       *s3test.Server
	guard        *objstoretest.Guard
	gossip, peer string // addresses of the first daemon
	daemons      []*exec.Cmd
}

func newCluster(t testing.TB) *cluster {
	c := &cluster{TB: t, dir: t.TempDir()}
	c.startAPIServer()
	c.start("admin", "kube-controller-manager", "--kubeconfig="+c.path("admin"),
		"--controllers=clusterrole-aggregation", "--leader-elect=false", "--secure-port=0")
	c.mustRun("admin", "", "helm install shardwell ../../deploy/helm/shardwell -n shardwell --create-namespace --set controller.labelNodes=true")
	c.mustRun("admin", "", "kubectl create namespace team")
	c.mustRun("admin", "", "kubectl -n team create rolebinding alice --clusterrole=edit --user=alice")
	c.eventually("alice", "kubectl -n team get datasets", "No resources")
	c.eventually("alice", "kubectl -n team auth can-i create datasets", "yes")
	c.kubectl("create secret generic keys --from-literal=AWS_ACCESS_KEY_ID=alice --from-literal=AWS_SECRET_ACCESS_KEY=hidden")
	c.grant("keys", "get", "secrets")

	var err error
	c.origin, err = s3test.New(s3test.Config{Dir: t.TempDir(), Buckets: []string{"data"}, Wrap: func(h http.Handler) http.Handler {
		c.guard = objstoretest.NewGuard("data", h)
		return c.guard
	}})
	c.check(err)
	go c.origin.Run(t.Context())
	c.guard.SetUser("alice", objstoretest.User{Secret: "hidden"})
	c.write("secret", strings.Repeat("0123456789abcdef", 4))
	sts := httptest.NewServer(http.HandlerFunc(serveSTS))
	t.Cleanup(sts.Close)
	c.write("csi.yaml", "endpoint: "+c.origin.URL()+"\nstsEndpoint: "+sts.URL)
	c.gossip, c.peer = c.freeAddress(), c.freeAddress()
	c.startDaemon("n0", "east", "--bind="+c.gossip, "--peer-bind="+c.peer)
	c.startDaemon("n1", "west", "--bind=127.0.0.1:0", "--peer-bind=127.0.0.1:0", "--join="+c.gossip)
	c.eventually("admin", "shardwell status --json --control-socket="+c.path("n0.sock"), "west")
	return c
}

// serveSTS exchanges tokens of the service account team/reader for alice's keys.
func serveSTS(w http.ResponseWriter, r *http.Request) {
	claims, _ := base64.RawURLEncoding.DecodeString(strings.Split(r.FormValue("WebIdentityToken")+".", ".")[1])
	for _, claim := range []string{`"sub":"system:serviceaccount:team:reader"`, `"aud":["sts.amazonaws.com"]`} {
		if !strings.Contains(string(claims), claim) {
			w.WriteHeader(http.StatusForbidden)
			return
		}
	}
	fmt.Fprintf(w, `<AssumeRoleWithWebIdentityResponse><AssumeRoleWithWebIdentityResult><Credentials>
<AccessKeyId>alice</AccessKeyId><SecretAccessKey>hidden</SecretAccessKey><SessionToken></SessionToken><Expiration>%s</Expiration>
</Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`, time.Now().Add(time.Hour).UTC().Format(time.RFC3339))
}

func (c *cluster) startAPIServer() {
	ctrllog.SetLogger(logr.Discard())
	env := &envtest.Environment{ControlPlaneStartTimeout: waitTimeout, ControlPlaneStopTimeout: waitTimeout, UseExistingCluster: new(false)}
	c.write("audit.yaml", auditPolicy)
	env.ControlPlane.GetAPIServer().Configure().Set("audit-policy-file", c.path("audit.yaml")).Set("audit-log-path", c.path("audit.log"))
	_, err := env.Start()
	c.Cleanup(func() { env.Stop() })
	c.check(err)
	for name, user := range map[string]envtest.User{
		"admin": {Name: "admin", Groups: []string{"system:masters"}}, "alice": {Name: "alice"}, "controller": {Name: controllerUser},
	} {
		u, err := env.AddUser(user, nil)
		c.check(err)
		kubeconfig, err := u.KubeConfig()
		c.check(err)
		c.write(name, string(kubeconfig))
	}
}

func (c *cluster) startDaemon(name, zone string, args ...string) {
	c.mustRun("admin", nodeYAML(name, zone), "kubectl create -f -")
	c.daemons = append(c.daemons, c.start("admin", "shardwell", append([]string{
		"node", "--name=" + name, "--zone=" + zone, "--cache-dir=" + c.path(name) + "=1Gi", "--min-free=1Mi", "--memory=512Mi",
		"--control-socket=" + c.path(name+".sock"), "--secret-file=" + c.path("secret"), "--metrics-bind=off",
		"--endpoint=" + c.origin.URL(), "--region=us-east-1", "--anonymous",
	}, args...)...))
}

func nodeYAML(name, zone string) string {
	return fmt.Sprintf("---\napiVersion: v1\nkind: Node\nmetadata: {name: %s, labels: {zone: %s}}\n", name, zone)
}

func datasetYAML(name, spec string) string {
	return fmt.Sprintf("---\napiVersion: shardwell.io/v1alpha1\nkind: Dataset\nmetadata: {name: %s}\nspec: {%s}\n", name, spec)
}

// startController runs the controller with the permissions that the chart grants.
func (c *cluster) startController(args ...string) *exec.Cmd {
	return c.start("controller", "shardwell-controller", append([]string{
		"--config=" + c.path("csi.yaml"), "--nodes=" + c.peer, "--secret-file=" + c.path("secret"), "--label-nodes",
		"--namespace-limit=team=80Mi", "--verify-interval=1s", "--health-bind=0", "--metrics-bind=0",
	}, args...)...)
}

func (c *cluster) command(user, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(c.Context(), name, args...)
	cmd.Env = []string{"KUBECONFIG=" + c.path(user), "HOME=" + c.dir}
	return cmd
}

// start runs a process until the test ends, and logs the end of its output after a failure.
func (c *cluster) start(user, name string, args ...string) *exec.Cmd {
	var output strings.Builder
	cmd := c.command(user, name, args...)
	cmd.Stderr = &output
	c.check(cmd.Start())
	c.Cleanup(func() {
		cmd.Wait()
		if c.Failed() {
			c.Logf("%s:\n%s", name, output.String()[max(0, output.Len()-3000):])
		}
	})
	return cmd
}

func (c *cluster) run(user, stdin, line string) (string, error) {
	words := strings.Fields(line)
	cmd := c.command(user, words[0], words[1:]...)
	cmd.Stdin = strings.NewReader(stdin)
	out, err := cmd.CombinedOutput()
	return strings.Join(strings.Fields(string(out)), " "), err
}

func (c *cluster) mustRun(user, stdin, line string) {
	c.Helper()
	if out, err := c.run(user, stdin, line); err != nil {
		c.Fatalf("%s: %v: %s", line, err, out)
	}
}

func (c *cluster) mustFail(user, stdin, line, want string) {
	c.Helper()
	if out, err := c.run(user, stdin, line); err == nil || !strings.Contains(out, want) {
		c.Errorf("%s %s: got %q, %v; want a failure with %q", line, stdin, out, err, want)
	}
}

func (c *cluster) kubectl(line string) {
	c.Helper()
	c.mustRun("alice", "", "kubectl -n team "+line)
}

// grant gives the controller access to one object in the namespace "team".
func (c *cluster) grant(name, verb, resource string) {
	c.Helper()
	c.mustRun("admin", "", fmt.Sprintf(
		"kubectl -n team create role %[1]s --resource-name=%[1]s --verb=%s --resource=%s", name, verb, resource))
	c.mustRun("admin", "", fmt.Sprintf(
		"kubectl -n team create rolebinding %[1]s --role=%[1]s --user=%s", name, controllerUser))
}

// eventually repeats a command until its output contains want.
func (c *cluster) eventually(user, line, want string) {
	c.Helper()
	c.poll(func() error {
		if out, _ := c.run(user, "", line); !strings.Contains(out, want) {
			return fmt.Errorf("%s: got %q, want %q", line, out, want)
		}
		return nil
	})
}

func (c *cluster) poll(check func() error) {
	c.Helper()
	deadline, tick := time.Now().Add(waitTimeout), time.Tick(time.Second)
	for err := check(); err != nil; err = check() {
		if (<-tick).After(deadline) {
			c.Fatal(err)
		}
	}
}

func (c *cluster) put(key string, size int) {
	_, err := c.origin.PutBytes("data", key, make([]byte, size))
	c.check(err)
}

func (c *cluster) freeAddress() string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	c.check(err)
	defer l.Close()
	return l.Addr().String()
}

func (c *cluster) path(name string) string { return filepath.Join(c.dir, name) }

func (c *cluster) write(name, text string) { c.check(os.WriteFile(c.path(name), []byte(text), 0o600)) }

func (c *cluster) check(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}
