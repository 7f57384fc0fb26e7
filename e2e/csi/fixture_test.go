package csi_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/minio/minio-go/v7"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	e2ecsi "github.com/shardwell/shardwell/e2e/csi"
	"github.com/shardwell/shardwell/e2e/origin"
)

type (
	params = map[string]string
	object = map[string]any
)

const recordsPath = "/api/v1/namespaces/shardwell/configmaps"

const controllerPolicy = `
allowNodeIdentity: ["team=s3://data/public"]
allowNodeWrites: ["team=s3://data/volumes/team", "team=s3://data/snapshots/team", "team=s3://other"]
allowWritable: [team]
allowEndpoint: ["https://s3.example.com"]
`

var (
	checkpointClass = params{"uri": "s3://data/volumes", "writable": "true"}
	scratchClass    = params{"uri": "s3://data/volumes", "writable": "true", "deleteObjects": "true"}
	snapshotClass   = params{"location": "s3://data/snapshots"}
	publicData      = params{"shardwell.io/uri": "s3://data/public"}
)

// An apiServer stores Kubernetes objects by URL path. The tests in e2e/kubernetes use a real one.
type apiServer struct {
	objects    sync.Map
	failWrites atomic.Bool
}

func (a *apiServer) list(dir string) (items []any) {
	for key, value := range a.objects.Range {
		if path.Dir(key.(string)) == dir {
			items = append(items, value)
		}
	}
	return items
}

func (a *apiServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	body, _ := io.ReadAll(r.Body)
	resp, exists := a.objects.Load(r.URL.Path)
	switch {
	case r.Method != http.MethodGet && a.failWrites.Load():
		w.WriteHeader(http.StatusInternalServerError)
	case r.Method == http.MethodPost:
		var named struct{ Metadata struct{ Name string } }
		json.Unmarshal(body, &named)
		resp = json.RawMessage(body)
		a.objects.Store(r.URL.Path+"/"+named.Metadata.Name, resp)
	case r.URL.Query().Has("labelSelector"):
		resp = object{"items": a.list(r.URL.Path)}
	case !exists:
		w.WriteHeader(http.StatusNotFound)
	case r.Method == http.MethodPut:
		a.objects.Store(r.URL.Path, json.RawMessage(body))
	case r.Method == http.MethodDelete:
		a.objects.Delete(r.URL.Path)
	}
	json.NewEncoder(w).Encode(resp)
}

// A fixture is a cluster with a versioned bucket, a node driver on its first node, and a controller
// that is connected to its last node.
type fixture struct {
	csi.ControllerClient
	csi.GroupControllerClient
	t       *testing.T
	cluster *cluster.Cluster
	driver  *e2ecsi.Driver
	s3      *minio.Client
	api     apiServer
	socket  string
	command cage.Command
	process *cage.Process
}

var buildController = sync.OnceValues(func() ([]byte, error) {
	tools, _ := cluster.Prepare() // checked by TestMain
	return exec.Command("go", "-C", tools.Root, "build", "-ldflags=-s", "-o", "bin/", "./cmd/shardwell-controller").CombinedOutput()
})

func startController(t *testing.T, nodes int) *fixture {
	t.Helper()
	return startControllerWith(t, nodes, true)
}

func startControllerWith(t *testing.T, nodes int, versioned bool) *fixture {
	t.Helper()
	if out, err := buildController(); err != nil {
		t.Fatalf("build: %v\n%s", err, out)
	}
	// versitygw changes the Last-Modified time of a version when it is overwritten.
	c := start(t, cluster.Options{Nodes: nodes, Keeper: true, Flags: []string{"--quota", "1Ti", "--trust-etags"},
		Origin: origin.Options{Users: params{"outsider": "outsider-secret"}}})
	f := &fixture{t: t, cluster: c, driver: startDriver(t, c, "--allow-node-writes", "*=*"), socket: filepath.Join(c.Cage.Dir, "ctl.sock")}
	var err error
	f.s3, err = c.Origin.Client()
	must(t, err)
	if versioned {
		must(t, f.s3.EnableVersioning(t.Context(), bucket))
	}
	put(t, c, "public/a", "first")
	put(t, c, "private/a", "secret")

	l, err := c.Nodes[0].Host.Listen("127.0.0.1:0")
	must(t, err)
	server := &http.Server{Handler: &f.api}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	kubeconfig, policy := filepath.Join(c.Cage.Dir, "kubeconfig"), filepath.Join(c.Cage.Dir, "policy.yaml")
	must(t, os.WriteFile(policy, []byte(controllerPolicy), 0o600))
	must(t, os.WriteFile(kubeconfig, fmt.Appendf(nil, `current-context: c
contexts: [{name: c, context: {cluster: c}}]
clusters: [{name: c, cluster: {server: "http://%s"}}]`, l.Addr()), 0o600))
	f.command = cage.Command{Name: "controller", Env: []string{"KUBECONFIG=" + kubeconfig}, Args: []string{
		filepath.Join(c.Tools.Root, "bin", "shardwell-controller"), "csi", "--endpoint", f.socket, "--config", policy,
		"--secret-file", c.SecretFile, "--nodes", fmt.Sprintf("%s:%d", c.Nodes[nodes-1].Host.IP, cluster.PeerPort),
	}}
	f.launch()
	conn, err := grpc.NewClient("unix://"+f.socket, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	f.ControllerClient, f.GroupControllerClient = csi.NewControllerClient(conn), csi.NewGroupControllerClient(conn)
	return f
}

func (f *fixture) launch() {
	var err error
	f.process, err = f.cluster.Nodes[0].Host.Start(f.command)
	must(f.t, err)
	eventually(f.t, time.Minute, "the controller listens", func() bool { _, err := os.Stat(f.socket); return err == nil })
}

func (f *fixture) stop() {
	_, err := f.process.Stop(time.Minute)
	must(f.t, err)
}

// A claim describes a PersistentVolumeClaim and its StorageClass.
type claim struct {
	name, namespace    string // the namespace defaults to "team"
	class, annotations params
	secretNamespace    string // if set, the class passes the Secret "keys" from it
	write              bool
	snapshot           string
	bytes              int64 // defaults to 1 GiB
}

// request stores the objects of c and returns the provisioner's request.
func (f *fixture) request(c claim) *csi.CreateVolumeRequest {
	namespace, secret := cmp.Or(c.namespace, "team"), params{}
	annotations := params{"secret": "keys"}
	maps.Copy(annotations, c.annotations)
	if c.secretNamespace != "" {
		secret["csi.storage.k8s.io/node-publish-secret-name"] = "${pvc.annotations['secret']}"
		secret["csi.storage.k8s.io/node-publish-secret-namespace"] = c.secretNamespace
	}
	f.api.objects.Store("/apis/storage.k8s.io/v1/storageclasses/"+c.name, object{"parameters": secret})
	f.api.objects.Store("/api/v1/namespaces/"+namespace+"/persistentvolumeclaims/"+c.name, object{
		"metadata": object{"name": c.name, "namespace": namespace, "annotations": annotations},
		"spec":     object{"storageClassName": c.name},
	})
	mode := csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	if c.write {
		mode = csi.VolumeCapability_AccessMode_MULTI_NODE_MULTI_WRITER
	}
	req := &csi.CreateVolumeRequest{
		Name: c.name, CapacityRange: &csi.CapacityRange{RequiredBytes: cmp.Or(c.bytes, 1<<30)},
		Parameters: params{"csi.storage.k8s.io/pvc/name": c.name, "csi.storage.k8s.io/pvc/namespace": namespace},
		VolumeCapabilities: []*csi.VolumeCapability{{
			AccessType: &csi.VolumeCapability_Mount{Mount: &csi.VolumeCapability_MountVolume{}},
			AccessMode: &csi.VolumeCapability_AccessMode{Mode: mode},
		}},
	}
	maps.Copy(req.Parameters, c.class)
	if c.snapshot != "" {
		req.VolumeContentSource = &csi.VolumeContentSource{Type: &csi.VolumeContentSource_Snapshot{
			Snapshot: &csi.VolumeContentSource_SnapshotSource{SnapshotId: c.snapshot}}}
	}
	return req
}

func secretPath(namespace string) string { return "/api/v1/namespaces/" + namespace + "/secrets/keys" }

func (f *fixture) setSecret(namespace, accessKey, secretKey, endpoint string) {
	f.api.objects.Store(secretPath(namespace), object{"data": object{
		"AWS_ACCESS_KEY_ID": []byte(accessKey), "AWS_SECRET_ACCESS_KEY": []byte(secretKey), "endpoint": []byte(endpoint)}})
}

func (f *fixture) setDataset(name, uri string) {
	f.api.objects.Store("/apis/shardwell.io/v1alpha1/namespaces/team/datasets/"+name, object{
		"apiVersion": "shardwell.io/v1alpha1", "kind": "Dataset", "spec": object{"source": object{"uri": uri}}})
}

func (f *fixture) create(c claim) *csi.Volume {
	f.t.Helper()
	resp, err := f.CreateVolume(f.t.Context(), f.request(c))
	must(f.t, err)
	return resp.GetVolume()
}

func (f *fixture) delete(v *csi.Volume) error {
	_, err := f.DeleteVolume(f.t.Context(), &csi.DeleteVolumeRequest{VolumeId: v.GetVolumeId()})
	return err
}

func (f *fixture) expand(v *csi.Volume, bytes int64) error {
	_, err := f.ControllerExpandVolume(f.t.Context(), &csi.ControllerExpandVolumeRequest{
		VolumeId: v.GetVolumeId(), CapacityRange: &csi.CapacityRange{RequiredBytes: bytes}})
	return err
}

func (f *fixture) snapshot(name string, v *csi.Volume, class params) (id string, err error) {
	resp, err := f.CreateSnapshot(f.t.Context(), &csi.CreateSnapshotRequest{Name: name, SourceVolumeId: v.GetVolumeId(), Parameters: class})
	return resp.GetSnapshot().GetSnapshotId(), err
}

func (f *fixture) deleteSnapshot(id string) error {
	_, err := f.DeleteSnapshot(f.t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: id})
	return err
}

// withMount publishes v while use runs.
func (f *fixture) withMount(v *csi.Volume, use func(dir string)) {
	f.t.Helper()
	req, err := f.driver.Request(v.GetVolumeId(), v.GetVolumeContext())
	must(f.t, err)
	req.VolumeId, req.Readonly = v.GetVolumeId(), false
	_, err = f.driver.Node.NodePublishVolume(f.t.Context(), req)
	must(f.t, err)
	defer f.driver.Node.NodeUnpublishVolume(f.t.Context(), &csi.NodeUnpublishVolumeRequest{VolumeId: req.VolumeId, TargetPath: req.TargetPath})
	use(req.TargetPath)
}

// shell runs a script in a mount of v and compares its output.
func (f *fixture) shell(v *csi.Volume, script, want string) {
	f.t.Helper()
	f.withMount(v, func(dir string) {
		out, err := exec.Command("sh", "-ec", "cd "+dir+"; "+script).CombinedOutput()
		if got := strings.Join(strings.Fields(string(out)), " "); err != nil || got != want {
			f.t.Errorf("%s: got %q, %v; want %q", script, got, err, want)
		}
	})
}

// wantFiles checks the number of objects under prefix, not counting directory markers.
func (f *fixture) wantFiles(prefix string, want int) {
	f.t.Helper()
	var keys []string
	for o := range f.s3.ListObjects(f.t.Context(), bucket, minio.ListObjectsOptions{Prefix: prefix, Recursive: true}) {
		must(f.t, o.Err)
		if !strings.HasSuffix(o.Key, "/") {
			keys = append(keys, o.Key)
		}
	}
	if len(keys) != want {
		f.t.Errorf("%s contains %q, want %d objects", prefix, keys, want)
	}
}

func wantError(t *testing.T, err error, code codes.Code, text string) {
	t.Helper()
	if status.Code(err) != code || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %v with %q", err, code, text)
	}
}
