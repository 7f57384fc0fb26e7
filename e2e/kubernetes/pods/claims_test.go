package pods_test

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
)

// classes are the cluster-scoped objects that an administrator adds to those of the chart.
const classes = `
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: test-scratch}
provisioner: csi.shardwell.io
volumeBindingMode: WaitForFirstConsumer
parameters: {uri: "s3://checkpoints/scratch", writable: "true", deleteObjects: "true"}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: test}
driver: csi.shardwell.io
deletionPolicy: Delete
parameters: {location: "s3://checkpoints/snapshots"}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata: {name: test}
driver: csi.shardwell.io
deletionPolicy: Delete
parameters: {location: "s3://checkpoints/snapshots"}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata: {name: test}
driverName: csi.shardwell.io
parameters: {cachePolicy: lru, quota: 512Mi, prefetch: "partial"}
`

const (
	snapshots      = "/apis/snapshot.storage.k8s.io/v1/namespaces/users/volumesnapshots"
	groupSnapshots = "/apis/groupsnapshot.storage.k8s.io/v1/namespaces/users/volumegroupsnapshots"
)

// A claim describes a PersistentVolumeClaim of 1 GiB in the namespace users.
type claim struct {
	name        string
	class       string // defaults to the chart's class
	writable    bool   // ReadWriteMany instead of ReadOnlyMany
	annotations string // YAML
	labels      string // YAML
	snapshot    string // name of the VolumeSnapshot to restore
}

// claimFor returns a claim for unique(name) in a bucket.
func claimFor(bucket, name string) claim {
	return claim{name: name, annotations: fmt.Sprintf("shardwell.io/uri: 's3://%s/%s'", bucket, unique(name))}
}

func (c claim) uri() string { return core(users, "persistentvolumeclaims/"+c.name) }

func (c claim) yaml() string {
	mode, source := "ReadOnlyMany", ""
	if c.writable {
		mode = "ReadWriteMany"
	}
	if c.snapshot != "" {
		source = "dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: " + c.snapshot + "}"
	}
	return fmt.Sprintf(`
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: %s, namespace: %s, annotations: {%s}, labels: {%s}}
spec: {storageClassName: %s, accessModes: [%s], resources: {requests: {storage: 1Gi}}, %s}
`, c.name, users, c.annotations, c.labels, cmp.Or(c.class, "shardwell"), mode, source)
}

// pod returns a Pod that runs a script in the claim's directory.
func (c claim) pod(suffix, script string) pod {
	return pod{
		name: c.name + "-" + suffix, script: "set -e; cd /data\n" + script, mount: "mountPath: /data",
		volume: "{name: data, persistentVolumeClaim: {claimName: " + c.name + "}}",
	}
}

// reader returns a Pod that verifies that the claim contains exactly f.
func (c claim) reader(f files) pod { return c.pod("reader", f.check("/data")) }

// delete deletes the claim and the Pods that used it, and waits until its volume is gone.
func (c claim) delete(t *testing.T, pods ...pod) {
	t.Helper()
	volume, objects := field(t, c.uri(), "{.spec.volumeName}"), c.yaml()
	for _, p := range pods {
		objects += "---" + p.yaml()
	}
	remove(t, objects, asUser)
	waitField(t, "/api/v1/persistentvolumes?fieldSelector=metadata.name="+volume, itemNames, "")
}

// writeFile returns a script that writes 3 MiB of random data and prints its sha256sum line.
func writeFile(name string) string {
	return fmt.Sprintf("set -o pipefail; head -c 3145728 /dev/urandom | tee %[1]s | sha256sum | sed s/-/%[1]s/\n", name)
}

// writtenFiles returns the files that writeFile reported in the logs of Pods.
func writtenFiles(logs ...string) files {
	f := files{}
	for line := range strings.Lines(strings.Join(logs, "")) {
		sum, name, _ := strings.Cut(strings.TrimSpace(line), "  ")
		f[name] = sum
	}
	return f
}

// A claim is provisioned for its first Pod. After objects are overwritten, added and deleted,
// claims restored from an earlier snapshot have the old contents, which no node had cached.
func TestSnapshotAndRestore(t *testing.T) {
	t.Parallel()
	const n, size = 4, 3 << 20
	f := put(t, "source", n, size)
	source := claimFor(bucket, "source")
	apply(t, source.yaml(), asUser)
	waitEvent(t, source.uri(), "WaitForFirstConsumer")
	first := source.pod("first", "touch new 2>&1 | grep Read-only")
	runPods(t, first)
	apply(t, `
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata: {name: before, namespace: users}
spec: {volumeSnapshotClassName: test, source: {persistentVolumeClaimName: source}}
`, asUser)
	waitField(t, snapshots+"/before", "{.status.readyToUse}", "true")
	if manifests := objects(t, checkpoints, "snapshots/users"); !strings.Contains(fmt.Sprint(manifests), "before.shardwell-snapshot-") {
		t.Errorf("no manifest has the name of the VolumeSnapshot: %v", manifests)
	}

	changed := put(t, "source", n+1, size+1)
	must(t, env.origin.Delete(t.Context(), bucket, unique("source")+"/part-0000.bin"))
	delete(changed, "part-0000.bin")
	source.delete(t, first)
	wantOriginBytes(t, "source", 0)

	restored := claim{name: "restored", snapshot: "before"}
	apply(t, restored.yaml(), asUser)
	runPods(t, onEachNode(restored.reader(f))...)
	wantOriginBytes(t, "source", n*size)

	copied := claim{name: "copied", snapshot: "before", class: "test-scratch", writable: true}
	apply(t, copied.yaml(), asUser)
	runPods(t, copied.pod("writer", f.check("/data")+"rm part-0001.bin"))
	wantObjects(t, bucket, unique("source"), changed)
}

// A group snapshot captures two writable claims that Pods on different nodes wrote.
func TestGroupSnapshot(t *testing.T) {
	t.Parallel()
	var writers, overwriters, readers []pod
	names := []string{"model", "optimizer"}
	for i, name := range names {
		c := claim{name: name, class: "test-scratch", writable: true, labels: "group: run"}
		apply(t, c.yaml(), asUser)
		writers = append(writers, onEachNode(c.pod("writer", writeFile("state")))[i])
		overwriters = append(overwriters, c.pod("overwriter", writeFile("state")+writeFile("extra")))
	}
	logs := runPods(t, writers...)
	apply(t, `
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshot
metadata: {name: run, namespace: users}
spec: {volumeGroupSnapshotClassName: test, source: {selector: {matchLabels: {group: run}}}}
`, asUser)
	waitField(t, groupSnapshots+"/run", "{.status.readyToUse}", "true")
	runPods(t, overwriters...)
	for i, name := range names {
		member := fmt.Sprintf("{.items[?(@.spec.source.persistentVolumeClaimName==%q)]", name)
		waitField(t, snapshots, member+".status.readyToUse}", "true")
		c := claim{name: name + "-restored", snapshot: field(t, snapshots, member+".metadata.name}")}
		apply(t, c.yaml(), asUser)
		readers = append(readers, c.reader(writtenFiles(logs[writers[i].name])))
	}
	runPods(t, readers...)
}

// Pods on both nodes write to one claim at the same time and read each other's files. Deleting the
// claim deletes the objects only if its class says so.
func TestCheckpointVolume(t *testing.T) {
	t.Parallel()
	for _, c := range []claim{claimFor(checkpoints, "kept"), {name: "deleted", class: "test-scratch"}} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.writable = true
			apply(t, c.yaml(), asUser)
			writers := onEachNode(c.pod("writer", writeFile("$HOSTNAME")+"until [ $(ls | wc -l) = 2 ]; do sleep 0.5; done"))
			logs := runPods(t, writers...)
			f := writtenFiles(logs[writers[0].name], logs[writers[1].name])
			readers := onEachNode(c.reader(f))
			runPods(t, readers...)

			prefix, remaining := unique(c.name), f
			if c.class == "test-scratch" {
				prefix, remaining = "scratch/users/"+field(t, c.uri(), "{.spec.volumeName}"), nil
			}
			wantObjects(t, checkpoints, prefix, f)
			c.delete(t, append(writers, readers...)...)
			wantObjects(t, checkpoints, prefix, remaining)
		})
	}
}

// Expansion and a VolumeAttributesClass change the mounts on both nodes while Pods read them.
func TestModifyLiveVolume(t *testing.T) {
	t.Parallel()
	f := put(t, "live", 2, 1<<20)
	c := claimFor(bucket, "live")
	apply(t, c.yaml(), asUser)
	var readers []reader
	for _, p := range onEachNode(pod{name: "live", volume: c.reader(f).volume}) {
		readers = append(readers, keepReadingAs(t, p, f))
	}
	mounted := mountOf(t, readers[0].uid(t))
	waitMounts := func(what string, condition func(mountStatus) bool) {
		t.Helper()
		for _, n := range env.kube.Workers {
			waitStatus(t, n, what, func(s status) bool { return condition(s.mount("live")) })
		}
	}
	patch := func(spec string) {
		kubectl(t, asUser, "-n", users, "patch", "pvc", c.name, "--type=merge", "-p", "spec: "+spec)
	}
	waitMounts("the quota is the requested size", func(m mountStatus) bool {
		return m.QuotaBytes == 1<<30 && m.CachePolicy != "lru" && m.Prefetch != "partial"
	})
	patch("{resources: {requests: {storage: 2Gi}}}")
	waitField(t, c.uri(), "{.status.capacity.storage}", "2Gi")
	waitMounts("the quota grows", func(m mountStatus) bool { return m.QuotaBytes == 2<<30 })
	patch("{volumeAttributesClassName: test}")
	waitField(t, c.uri(), "{.status.currentVolumeAttributesClassName}", "test")
	waitMounts("the class applies", func(m mountStatus) bool {
		return m.QuotaBytes == 512<<20 && m.CachePolicy == "lru" && m.Prefetch == "partial"
	})
	if now := mountOf(t, readers[0].uid(t)); now != mounted || now == "" {
		t.Errorf("mount = %q, want %q", now, mounted)
	}
	endAll(t, readers)
}
