package kubeletclient_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/kubernetes/pkg/volume"
	volumetypes "k8s.io/kubernetes/pkg/volume/util/types"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

var attributes = map[string]string{"bucketName": bucket}

func TestInlineVolume(t *testing.T) {
	c := start(t, cluster.Options{})
	k := newKubelet(t, c, "--max-volumes", "77")
	n, err := k.api.StorageV1().CSINodes().Get(t.Context(), nodeName, metav1.GetOptions{})
	must(t, err)
	if d := n.Spec.Drivers[0]; d.NodeID != c.Nodes[0].Name || d.Allocatable == nil || *d.Allocatable.Count != 77 {
		t.Errorf("CSINode driver = %+v", d)
	}
	options := map[string]string{"bucketName": bucket, "mountOptions": "uid=1000,file-mode=0440"}
	p, group := pod("a"), int64(2000)
	m := k.mounter(inline(options, ""), p)
	if !k.plugin.RequiresRemount(inline(options, "")) {
		t.Error("kubelet does not require republishing")
	}
	must(t, m.SetUp(volume.MounterArgs{FsGroup: &group}))
	checkRead(t, m)
	var st syscall.Stat_t
	if err := syscall.Stat(filepath.Join(m.GetPath(), "a.txt"), &st); err != nil || st.Uid != 1000 || st.Gid != 2000 || st.Mode&0o7777 != 0o440 {
		t.Errorf("a.txt has owner %d:%d, mode %o, %v", st.Uid, st.Gid, st.Mode, err)
	}
	if err := os.WriteFile(filepath.Join(m.GetPath(), "b.txt"), nil, 0o600); !errors.Is(err, syscall.EROFS) {
		t.Errorf("write: got %v, want EROFS", err)
	}
	c.Origin.Reset()
	var all sync.WaitGroup
	for range 20 {
		again := k.mounter(inline(options, ""), p)
		all.Go(func() {
			if err := again.SetUp(volume.MounterArgs{FsGroup: &group}); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if requests := c.Origin.Requests(); len(requests) > 0 {
		t.Errorf("republishing sent origin requests:\n%v", requests)
	}
	checkRead(t, m)
	metrics, err := m.GetMetrics()
	if err != nil || metrics.Capacity.Value() != 5 || metrics.Used.Value() != 5 || metrics.Available.Value() != 5 || metrics.Inodes.Value() != 1 {
		t.Errorf("statistics: %+v, %v", metrics, err)
	}
	k.tearDown("data", p)
}

// An invalid publish fails with a final, descriptive error and leaves no state.
func TestFailedPublish(t *testing.T) {
	c := start(t, cluster.Options{})
	k := newKubelet(t, c)
	for name, change := range map[string]struct {
		attributes map[string]string
		wantErr    string
	}{
		"no such bucket":       {map[string]string{"bucketName": "later"}, "no such bucket"},
		"nothing there":        {map[string]string{"bucketName": bucket, "prefix": "none"}, "none"},
		"an unknown attribute": {map[string]string{"bucketName": bucket, "colour": "blue"}, `"colour"`},
		"a local endpoint":     {map[string]string{"bucketName": bucket, "endpoint": "http://169.254.169.254"}, "cannot be used"},
		"a long attribute":     {map[string]string{"bucketName": bucket, "prefix": strings.Repeat("x", 4096)}, ""},
		"a NUL":                {map[string]string{"bucketName": bucket, "prefix": "a\x00b"}, "control character"},
		"a NUL in an option":   {map[string]string{"bucketName": bucket, "region": "a\x00b"}, "region"},
	} {
		p := pod("a")
		err := k.mounter(inline(change.attributes, ""), p).SetUp(volume.MounterArgs{})
		if err == nil || !strings.Contains(err.Error(), change.wantErr) || !volumetypes.IsOperationFinishedError(err) || strings.ContainsAny(err.Error(), "\n\x00") {
			t.Errorf("%s: %v, want a final error containing %q", name, err, change.wantErr)
		}
		k.checkClean(p)
	}
	if left := k.driver.Mounts(); len(left) > 0 {
		t.Errorf("left mounted: %v", left)
	}
	must(t, c.Origin.MakeBucket(t.Context(), "later"))
	_, err := c.Origin.Put(t.Context(), "later", "a.txt", strings.NewReader("hello"), 5)
	must(t, err)
	m := k.mounter(inline(map[string]string{"bucketName": "later"}, ""), pod("a"))
	must(t, m.SetUp(volume.MounterArgs{}))
	checkRead(t, m)
	k.tearDown("data", pod("a"))
}

// If the Secret of a mounted volume becomes invalid, the error is retryable and reads continue.
func TestSecretBecomesInvalid(t *testing.T) {
	users := map[string]string{"alice": "alices-secret-key-0123456789"}
	c := start(t, cluster.Options{Origin: origin.Options{Users: users}, Flags: []string{"--anonymous"}})
	must(t, c.Origin.SetPolicy(t.Context(), bucket, fmt.Sprintf(`{"Version":"2012-10-17","Statement":[
		{"Effect":"Allow","Principal":{"AWS":["alice"]},"Action":["s3:ListBucket"],"Resource":["arn:aws:s3:::%[1]s"]},
		{"Effect":"Allow","Principal":{"AWS":["alice"]},"Action":["s3:GetObject"],"Resource":["arn:aws:s3:::%[1]s/*"]}]}`, bucket)))
	k := newKubelet(t, c)
	p := pod("a")
	m := k.mounter(inline(attributes, "keys"), p)
	if err := m.SetUp(volume.MounterArgs{}); err == nil || volumetypes.IsOperationFinishedError(err) {
		t.Errorf("without the Secret: %v, want a retryable error", err)
	}
	secret := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: "keys", Namespace: namespace}, Data: map[string][]byte{
		"AWS_ACCESS_KEY_ID": []byte("alice"), "AWS_SECRET_ACCESS_KEY": []byte(users["alice"] + "\n"), "odd.key": []byte("{\x01}"),
	}}
	_, err := k.api.CoreV1().Secrets(namespace).Create(t.Context(), secret, metav1.CreateOptions{})
	must(t, err)
	update := func() {
		t.Helper()
		_, err := k.api.CoreV1().Secrets(namespace).Update(t.Context(), secret, metav1.UpdateOptions{})
		must(t, err)
	}
	must(t, m.SetUp(volume.MounterArgs{}))
	checkRead(t, m)
	for name, invalidate := range map[string]func(){
		"no key":          func() { delete(secret.Data, "AWS_SECRET_ACCESS_KEY") },
		"a local server":  func() { secret.Data["endpoint"] = []byte("http://127.0.0.1:9000") },
		"no certificates": func() { secret.Data["ca.crt"] = []byte("nothing") },
	} {
		was := secret.DeepCopy()
		invalidate()
		update()
		if err := m.SetUp(volume.MounterArgs{}); err == nil || volumetypes.IsOperationFinishedError(err) {
			t.Errorf("%s: %v, want a retryable error", name, err)
		}
		checkRead(t, m)
		secret = was
		update()
		must(t, m.SetUp(volume.MounterArgs{}))
	}
	k.tearDown("data", p)
}

// A restarted kubelet can republish and unpublish existing volumes.
func TestKubeletRestarts(t *testing.T) {
	k := newKubelet(t, start(t, cluster.Options{}))
	stays, goes := k.mounter(inline(attributes, ""), pod("stays")), k.mounter(inline(attributes, ""), pod("goes"))
	must(t, stays.SetUp(volume.MounterArgs{}))
	must(t, goes.SetUp(volume.MounterArgs{}))
	open, err := os.Open(filepath.Join(stays.GetPath(), "a.txt"))
	must(t, err)
	defer open.Close()
	k.stop()
	k.start()
	k.tearDown("data", pod("goes"))
	found, err := k.plugin.ConstructVolumeSpec("data", filepath.Dir(stays.GetPath()))
	must(t, err)
	if found.Spec.Name() != "data" || found.Spec.Volume == nil || found.Spec.Volume.CSI.Driver != driverName {
		t.Errorf("the kubelet finds %+v", found.Spec)
	}
	again := k.mounter(inline(attributes, ""), pod("stays"))
	must(t, again.SetUp(volume.MounterArgs{}))
	checkRead(t, again)
	var text [5]byte
	if _, err := open.ReadAt(text[:], 0); err != nil || string(text[:]) != "hello" {
		t.Errorf("a file that was open reads %q, %v", text, err)
	}
	k.tearDown("data", pod("stays"))
}

// While the driver is down, errors are retryable and volumes stay readable.
func TestDriverIsDown(t *testing.T) {
	k := newKubelet(t, start(t, cluster.Options{}))
	m, other := k.mounter(inline(attributes, ""), pod("a")), k.mounter(inline(attributes, ""), pod("b"))
	must(t, m.SetUp(volume.MounterArgs{}))
	_, err := k.driver.Proc.Stop(wait)
	must(t, err)
	k.untilRegistered(false)
	for name, one := range map[string]volume.Mounter{"published": m, "new": other} {
		if err := one.SetUp(volume.MounterArgs{}); err == nil || volumetypes.IsOperationFinishedError(err) {
			t.Errorf("%s: %v, want a retryable error", name, err)
		}
	}
	checkRead(t, m)
	must(t, k.driver.Launch())
	k.untilRegistered(true)
	must(t, m.SetUp(volume.MounterArgs{}))
	must(t, other.SetUp(volume.MounterArgs{}))
	checkRead(t, m)
	checkRead(t, other)
	k.tearDown("data", pod("a"))
	k.tearDown("data", pod("b"))
}

// While the daemon is down, publishes are retryable and unpublishes succeed.
func TestDaemonIsDown(t *testing.T) {
	c := start(t, cluster.Options{})
	k := newKubelet(t, c)
	m, other := k.mounter(inline(attributes, ""), pod("a")), k.mounter(inline(attributes, ""), pod("b"))
	must(t, m.SetUp(volume.MounterArgs{}))
	must(t, c.Nodes[0].Kill())
	for name, one := range map[string]volume.Mounter{"published": m, "new": other} {
		if err := one.SetUp(volume.MounterArgs{}); err == nil || volumetypes.IsOperationFinishedError(err) || !strings.Contains(err.Error(), "daemon") {
			t.Errorf("%s: %v, want a retryable error", name, err)
		}
	}
	k.tearDown("data", pod("a"))
	must(t, c.Nodes[0].Start())
	must(t, other.SetUp(volume.MounterArgs{}))
	checkRead(t, other)
	k.tearDown("data", pod("b"))
}

// A PersistentVolume needs no attach or stage step and honors its mount options.
func TestPersistentVolume(t *testing.T) {
	k := newKubelet(t, start(t, cluster.Options{}))
	spec := volume.NewSpecFromPersistentVolume(&corev1.PersistentVolume{
		ObjectMeta: metav1.ObjectMeta{Name: "imagenet"},
		Spec: corev1.PersistentVolumeSpec{
			AccessModes: []corev1.PersistentVolumeAccessMode{corev1.ReadOnlyMany}, MountOptions: []string{"ro", "file-mode=0400", "uid=65534"},
			PersistentVolumeSource: corev1.PersistentVolumeSource{CSI: &corev1.CSIPersistentVolumeSource{
				Driver: driverName, VolumeHandle: "../imagenet", ReadOnly: true, VolumeAttributes: maps.Clone(attributes),
			}},
		},
	}, true)
	if attach, err := k.plugin.(volume.AttachableVolumePlugin).CanAttach(spec); err != nil || attach {
		t.Errorf("CanAttach: %v, %v", attach, err)
	}
	device, err := k.plugin.(volume.DeviceMountableVolumePlugin).NewDeviceMounter()
	must(t, err)
	path, err := device.GetDeviceMountPath(spec)
	must(t, err)
	must(t, device.MountDevice(spec, "", path, volume.DeviceMounterArgs{}))
	for _, name := range []string{"a", "b"} {
		m := k.mounter(spec, pod(name))
		must(t, m.SetUp(volume.MounterArgs{}))
		must(t, m.SetUp(volume.MounterArgs{}))
		checkRead(t, m)
		var st syscall.Stat_t
		if err := syscall.Stat(filepath.Join(m.GetPath(), "a.txt"), &st); err != nil || st.Uid != 65534 || st.Mode&0o7777 != 0o400 {
			t.Errorf("a.txt has owner %d, mode %o, %v", st.Uid, st.Mode, err)
		}
	}
	k.tearDown("imagenet", pod("a"))
	k.tearDown("imagenet", pod("b"))
}

// Authorization relies on the kubelet overwriting a namespace in the volume's attributes.
func TestPodCannotForgeNamespace(t *testing.T) {
	k := newKubelet(t, start(t, cluster.Options{}), "--allow-node-identity", "admin=*")
	forged := map[string]string{"bucketName": bucket, "csi.storage.k8s.io/pod.namespace": "admin"}
	err := k.mounter(inline(forged, ""), pod("a")).SetUp(volume.MounterArgs{})
	if err == nil || !strings.Contains(err.Error(), `namespace "team" may not read`) {
		t.Errorf("SetUp = %v, want a denial for the Pod's real namespace", err)
	}
	k.checkClean(pod("a"))
}
