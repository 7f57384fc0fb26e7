package csi_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"

	"github.com/shardwell/shardwell/e2e/origin"
)

func TestProvisioningRefusals(t *testing.T) {
	f := startController(t, 1)
	f.setSecret("admin", f.cluster.Origin.AccessKey, f.cluster.Origin.SecretKey, "")
	f.setSecret("team", "outsider", "outsider-secret", "")
	f.setSecret("prober", "a", "b", "http://169.254.169.254")
	snapshot, err := f.snapshot("s", f.create(claim{name: "source", annotations: publicData}), snapshotClass)
	must(t, err)
	uri := func(u string) params { return params{"shardwell.io/uri": u} }
	const own, denied, invalid = "${pvc.namespace}", codes.PermissionDenied, codes.InvalidArgument
	for _, test := range []struct {
		claim
		code codes.Code
		text string
	}{
		{claim{name: "outside-rule", annotations: uri("s3://data/private")}, denied, "allowNodeIdentity"},
		{claim{name: "other-namespace", namespace: "rival", annotations: publicData}, denied, "allowNodeIdentity"},
		{claim{name: "dot-segment", annotations: uri("s3://data/public/../private")}, invalid, "segment"},
		{claim{name: "write-dataset", annotations: publicData, write: true}, denied, "allowNodeWrites"},
		{claim{name: "write-class", namespace: "rival", class: scratchClass, write: true}, denied, "allowNodeWrites"},
		{claim{name: "write-secret", namespace: "admin", class: scratchClass, secretNamespace: own, write: true}, denied, "allowWritable"},
		{claim{name: "denied-keys", annotations: publicData, secretNamespace: own}, denied, "credentials"},
		{claim{name: "endpoint", namespace: "prober", annotations: publicData, secretNamespace: own}, invalid, "allowEndpoint"},
		{claim{name: "shared-secret", annotations: uri("s3://data/private"), secretNamespace: "admin"}, denied, "another namespace"},
		{claim{name: "unused-secret", class: checkpointClass, annotations: params{"shardwell.io/secret": "keys"}}, invalid, "does not pass"},
		{claim{name: "redirect-class", class: scratchClass, annotations: publicData, write: true}, invalid, "already selects"},
		{claim{name: "read-class-root", class: checkpointClass}, invalid, "ReadWriteMany"},
		{claim{name: "delete-dataset", class: params{"uri": "s3://data/public", "deleteObjects": "true"}}, invalid, "requires writable"},
		{claim{name: "unknown-option", class: params{"credentialsFile": "/x"}, annotations: publicData}, invalid, "not supported"},
		{claim{name: "class-quota", class: params{"quota": "1Gi"}, annotations: publicData}, invalid, "storage request"},
		{claim{name: "class-boolean", class: params{"uri": "s3://data/volumes", "writable": "yes"}}, invalid, "true or false"},
		{claim{name: "class-without-uri", class: params{"writable": "true"}, annotations: publicData}, invalid, "requires uri"},
		{claim{name: "class-read-only", class: params{"writable": "false"}, annotations: publicData, write: true}, invalid, "StorageClass sets false"},
		{claim{name: "pod-deletes", write: true, class: params{"uri": "s3://data/volumes", "writable": "true",
			"deleteObjects": "true", "authenticationSource": "pod"}}, invalid, "only to a Pod's mount"},
		{claim{name: "two-sources", annotations: params{"shardwell.io/uri": "s3://data", "shardwell.io/dataset": "d"}}, invalid, "only one"},
		{claim{name: "no-source"}, invalid, "annotate"},
		{claim{name: "typo", annotations: uri("s3://data/public/typo")}, codes.NotFound, "empty"},
		{claim{name: "too-large", annotations: publicData, bytes: 2 << 40}, invalid, "config.quota"},
		{claim{name: "pvc-earlier-uid", annotations: publicData}, codes.NotFound, "deleted"},
		{claim{name: "restore-rival", namespace: "rival", snapshot: snapshot}, denied, "allowNodeIdentity"},
		{claim{name: "restore-shared-secret", secretNamespace: "admin", snapshot: snapshot}, denied, "restores only"},
		{claim{name: "restore-in-place", snapshot: snapshot, write: true}, invalid, "ReadOnlyMany"},
	} {
		t.Run(test.name, func(t *testing.T) {
			_, err := f.CreateVolume(t.Context(), f.request(test.claim))
			wantError(t, err, test.code, test.text)
		})
	}
	if n := len(f.api.list(recordsPath)); n != 2 {
		t.Errorf("found %d records, want those of one volume and its snapshot", n)
	}
}

func TestSnapshotRefusals(t *testing.T) {
	f := startController(t, 1)
	v := f.create(claim{name: "v", annotations: publicData})
	for text, class := range map[string]params{
		"unknown snapshot class parameter": {"locaton": "s3://data/snapshots"},
		"true or false":                    {"allowUnversioned": "yes"},
		"contains a slash":                 {"csi.storage.k8s.io/volumesnapshot/name": "../rival/a"},
		"s3://BUCKET/PREFIX":               {"location": "file:///tmp"},
	} {
		_, err := f.snapshot("refused", v, class)
		wantError(t, err, codes.InvalidArgument, text)
	}
	id, err := f.snapshot("s", v, snapshotClass)
	must(t, err)
	for text, c := range map[string]claim{
		"already a read-only snapshot": {name: "view", snapshot: id},
		"only to a Pod's mount":        {name: "pod", annotations: publicData, class: params{"authenticationSource": "pod"}},
	} {
		_, err := f.snapshot("refused", f.create(c), snapshotClass)
		wantError(t, err, codes.InvalidArgument, text)
	}
	f.wantFiles("snapshots/", 1)
}

// Each operation works at the origin before it changes its record. A retry completes it.
func TestRetryAfterRecordFailure(t *testing.T) {
	f := startController(t, 1)
	retry := func(operation func() error) {
		t.Helper()
		f.api.failWrites.Store(true)
		wantError(t, operation(), codes.Unavailable, "record")
		f.api.failWrites.Store(false)
		must(t, operation())
		must(t, operation())
	}
	create := func(c claim) (v *csi.Volume) {
		retry(func() error {
			resp, err := f.CreateVolume(t.Context(), f.request(c))
			v = resp.GetVolume()
			return err
		})
		return v
	}
	v := create(claim{name: "v", class: scratchClass, write: true})
	var id string
	attempt := 0
	retry(func() (err error) {
		attempt++
		put(t, f.cluster, "volumes/team/v/a", fmt.Sprint(attempt))
		id, err = f.snapshot("s", v, snapshotClass)
		return err
	})
	copied := create(claim{name: "copy", class: scratchClass, snapshot: id, write: true})
	f.shell(copied, "cat a", "2")
	retry(func() error { return f.expand(v, 2<<30) })
	f.withMount(v, func(string) { f.wantMounts("auto/epoch/2Gi") })
	retry(func() error { return f.deleteSnapshot(id) })
	retry(func() error { return f.delete(v) })
	retry(func() error { return f.delete(copied) })
	f.wantFiles("snapshots/", 0)
	f.wantFiles("volumes/", 0)
	if records := f.api.list(recordsPath); len(records) > 0 {
		t.Errorf("records remain: %s", records)
	}
}

// A volume cannot be changed while its objects are being deleted, which would bring its record back.
func TestConcurrentOperationsAreAborted(t *testing.T) {
	f := startController(t, 1)
	v := f.create(claim{name: "v", class: scratchClass, write: true})
	started, release, deleted := make(chan struct{}), make(chan struct{}), make(chan error)
	start := sync.OnceFunc(func() { close(started) })
	f.cluster.Origin.SetFault(func(origin.Request) *origin.Fault {
		start()
		return &origin.Fault{Hang: release}
	})
	go func() { deleted <- f.delete(v) }()
	<-started
	wantError(t, f.expand(v, 2<<30), codes.Aborted, "in progress")
	wantError(t, f.delete(v), codes.Aborted, "in progress")
	close(release)
	must(t, <-deleted)
	wantError(t, f.expand(v, 2<<30), codes.NotFound, "does not exist")
}

func TestSnapshotRestoreAndDeletion(t *testing.T) {
	f := startController(t, 1)
	v := f.create(claim{name: "v", class: scratchClass, write: true})
	f.shell(v, "mkdir step; echo 1 >step/model; echo 1 >'la test'", "")
	_, err := f.snapshot("s", v, nil)
	wantError(t, err, codes.PermissionDenied, ".shardwell-snapshots/team")
	id, err := f.snapshot("s", v, params{"location": snapshotClass["location"], "csi.storage.k8s.io/volumesnapshot/name": "monday"})
	must(t, err)
	f.wantFiles("snapshots/team/monday."+id, 1)
	f.shell(v, "echo 2 >step/model; rm 'la test'; echo 2 >new", "")

	const list, recorded = "grep -r . | sort", "la test:1 step/model:1"
	view := f.create(claim{name: "view", class: scratchClass, snapshot: id})
	f.shell(view, list+"; ! touch x 2>/dev/null", recorded)
	copied := f.create(claim{name: "v2", class: checkpointClass, snapshot: id, write: true})
	f.shell(copied, list+"; echo 3 >step/model", recorded)
	must(t, f.cluster.Origin.MakeBucket(t.Context(), "other"))
	elsewhere := f.create(claim{name: "elsewhere", class: params{"bucketName": "other", "writable": "true"}, snapshot: id, write: true})
	f.shell(elsewhere, list, recorded)

	// The bucket "other" is not versioned, so it cannot restore an overwritten object.
	_, err = f.snapshot("lost", elsewhere, nil)
	wantError(t, err, codes.InvalidArgument, "allowUnversioned")
	unversioned := params{"allowUnversioned": "true"}
	lost, err := f.snapshot("lost", elsewhere, unversioned)
	must(t, err)
	f.shell(elsewhere, "echo 4 >step/model", "")
	_, err = f.CreateVolume(t.Context(), f.request(claim{name: "lost", class: checkpointClass, snapshot: lost, write: true}))
	wantError(t, err, codes.NotFound, "versioned bucket")

	// A retry with another snapshot must not keep the files of an earlier attempt.
	f.shell(elsewhere, "rm 'la test'", "")
	retaken, err := f.snapshot("retaken", elsewhere, unversioned)
	must(t, err)
	unsaved := f.create(claim{name: "retry", class: checkpointClass, snapshot: id, write: true})
	f.api.objects.Delete(recordsPath + "/" + unsaved.GetVolumeId())
	f.shell(f.create(claim{name: "retry", class: checkpointClass, snapshot: retaken, write: true}), list, "step/model:4")

	wantError(t, f.delete(v), codes.FailedPrecondition, "needs the volume's objects")
	wantError(t, f.deleteSnapshot(id), codes.FailedPrecondition, "reads this snapshot")
	must(t, f.delete(view))
	must(t, f.deleteSnapshot(id))
	f.wantFiles("snapshots/", 0)
	f.shell(v, list, "new:2 step/model:2")
	must(t, f.delete(v))
	must(t, f.delete(copied))
	f.wantFiles("volumes/team/v/", 0)
	f.wantFiles("volumes/team/v2-", 2)
}

// A claim's Secret takes the place of the credentials of its Dataset.
func TestClaimOfDatasetWithSecret(t *testing.T) {
	f := startController(t, 1)
	f.setDataset("d", "s3://data/private") // the node's identity may not read it
	c := claim{name: "data", annotations: params{"shardwell.io/dataset": "d"}}
	_, err := f.CreateVolume(t.Context(), f.request(c))
	wantError(t, err, codes.PermissionDenied, "allowNodeIdentity")
	f.setSecret("team", f.cluster.Origin.AccessKey, f.cluster.Origin.SecretKey, "")
	c.secretNamespace = "${pvc.namespace}"
	f.create(c)
}

func TestGroupSnapshot(t *testing.T) {
	f := startController(t, 1)
	f.setDataset("d", "s3://data/public")
	data := f.create(claim{name: "data", annotations: params{"shardwell.io/dataset": "d"}})
	state := f.create(claim{name: "state", class: checkpointClass, write: true})
	prefixes := params{data.GetVolumeId(): "public/", state.GetVolumeId(): "volumes/team/state/"}
	ids := slices.Sorted(slices.Values([]string{data.GetVolumeId(), state.GetVolumeId()}))
	req := &csi.CreateVolumeGroupSnapshotRequest{Name: "g", SourceVolumeIds: ids, Parameters: snapshotClass}

	// Change the first member when the listing of the second starts. Separate snapshots would succeed.
	change := sync.OnceFunc(func() { put(t, f.cluster, prefixes[ids[0]]+"a", "changed") })
	f.cluster.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Key == prefixes[ids[1]] {
			change()
		}
		return nil
	})
	_, err := f.CreateVolumeGroupSnapshot(t.Context(), req)
	wantError(t, err, codes.Aborted, "changed while")
	f.wantFiles("snapshots/", 0)

	for id, prefix := range prefixes {
		put(t, f.cluster, prefix+"a", id)
	}
	created, err := f.CreateVolumeGroupSnapshot(t.Context(), req)
	must(t, err)
	for _, prefix := range prefixes {
		put(t, f.cluster, prefix+"a", "later")
	}
	f.stop()
	f.launch()
	_, err = f.CreateVolumeGroupSnapshot(t.Context(), req) // a retry must not record the later data
	must(t, err)
	groupID := created.GetGroupSnapshot().GetGroupSnapshotId()
	group, err := f.GetVolumeGroupSnapshot(t.Context(), &csi.GetVolumeGroupSnapshotRequest{GroupSnapshotId: groupID})
	must(t, err)
	for i, id := range ids {
		member := group.GetGroupSnapshot().GetSnapshots()[i].GetSnapshotId()
		restored := f.create(claim{name: fmt.Sprint("restored", i), snapshot: member})
		f.shell(restored, "cat a", id)
		must(t, f.delete(restored))
		wantError(t, f.deleteSnapshot(member), codes.InvalidArgument, "group")
	}
	_, err = f.DeleteVolumeGroupSnapshot(t.Context(), &csi.DeleteVolumeGroupSnapshotRequest{GroupSnapshotId: groupID})
	must(t, err)
	f.wantFiles("snapshots/", 0)
	must(t, f.delete(data))
	f.wantFiles("public/", 1)
}

func TestSnapshotWaitsForUploads(t *testing.T) {
	f := startControllerWith(t, 3, false) // versitygw has no peer durability in a versioned bucket
	class := params{"location": snapshotClass["location"], "allowUnversioned": "true"}
	v := f.create(claim{name: "v", write: true,
		class: params{"uri": "s3://data/volumes", "writable": "true", "deleteObjects": "true", "durability": "peer"}})
	release := make(chan struct{})
	f.cluster.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpOther && strings.HasSuffix(r.Key, "/model") {
			return &origin.Fault{Hang: release}
		}
		return nil
	})
	f.shell(v, "head -c 20000000 /dev/zero >model", "")
	f.wantFiles("volumes/team/v/model", 0)

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	_, err := f.CreateSnapshot(ctx, &csi.CreateSnapshotRequest{Name: "early", SourceVolumeId: v.GetVolumeId(), Parameters: class})
	if err == nil {
		t.Error("a snapshot succeeded while an upload was blocked")
	}
	close(release)
	id, err := f.snapshot("s", v, class)
	must(t, err)
	view := f.create(claim{name: "view", snapshot: id})
	f.shell(view, "ls -A; cat model | wc -c", "model 20000000")
	must(t, f.delete(view))
	must(t, f.deleteSnapshot(id))
	must(t, f.delete(v))
	f.wantFiles("volumes/", 0)
}

func TestSecretChangesAndHealth(t *testing.T) {
	f := startController(t, 1)
	o := f.cluster.Origin
	wantHealth := func(v *csi.Volume, want string) {
		t.Helper()
		resp, err := f.ControllerGetVolumeHealth(t.Context(), &csi.ControllerGetVolumeHealthRequest{VolumeId: v.GetVolumeId()})
		must(t, err)
		got := ""
		for _, e := range resp.GetVolumeHealth().GetHealthStatuses() {
			got += e.GetStatus().String() + " " + e.GetReason()
		}
		if got != want {
			t.Errorf("health = %v, want %q", resp, want)
		}
	}
	f.setSecret("team", o.AccessKey, o.SecretKey, "")
	v := f.create(claim{name: "v", class: scratchClass, secretNamespace: "${pvc.namespace}", write: true})
	put(t, f.cluster, "volumes/team/v/a", "data")
	wantHealth(v, "")
	id, err := f.snapshot("s", v, nil)
	must(t, err)

	// The node's identity may modify this prefix, but it must never replace the Secret.
	f.api.objects.Delete(secretPath("team"))
	wantHealth(v, "INACCESSIBLE AccessDenied")
	must(t, f.deleteSnapshot(id))
	f.wantFiles(".shardwell-snapshots/team/", 1)
	wantError(t, f.delete(v), codes.Internal, "Secret team/keys")
	f.setSecret("team", "outsider", "outsider-secret", "")
	wantHealth(v, "INACCESSIBLE AccessDenied")
	wantError(t, f.delete(v), codes.PermissionDenied, "")
	_, err = f.snapshot("denied", v, snapshotClass)
	wantError(t, err, codes.PermissionDenied, "")
	f.setSecret("team", o.AccessKey, o.SecretKey, "https://s3.example.com")
	wantError(t, f.delete(v), codes.FailedPrecondition, "s3.example.com")
	f.wantFiles("volumes/team/v/", 1)

	data := f.create(claim{name: "data", annotations: publicData})
	must(t, o.Delete(t.Context(), bucket, "public/a"))
	wantHealth(data, "DATA_LOSS DataNotFound")
	o.SetFault(func(origin.Request) *origin.Fault { return &origin.Fault{Status: http.StatusServiceUnavailable} })
	wantHealth(data, "DEGRADED OriginUnavailable")
}

// wantMounts waits until the first node's mounts have the given sorted PREFETCH/POLICY/QUOTA.
func (f *fixture) wantMounts(want string) {
	t := f.t
	t.Helper()
	eventually(t, time.Minute, "mounts have "+want, func() bool {
		var status struct {
			Mounts []struct {
				Prefetch, CachePolicy string
				QuotaBytes            int64
			}
		}
		result, err := f.cluster.Nodes[0].Run("status", "--json")
		must(t, err)
		must(t, json.Unmarshal([]byte(result.Stdout), &status))
		var got []string
		for _, m := range status.Mounts {
			got = append(got, fmt.Sprintf("%s/%s/%dGi", m.Prefetch, m.CachePolicy, m.QuotaBytes>>30))
		}
		slices.Sort(got)
		return strings.Join(got, " ") == want
	})
}

func TestModifyLiveVolume(t *testing.T) {
	f := startController(t, 2)
	nodes := f.cluster.Nodes
	restartNodes := func(wipe bool) {
		for _, n := range nodes {
			must(t, n.Stop())
			if wipe {
				must(t, n.Wipe())
			}
		}
		for _, n := range nodes {
			must(t, n.Start())
		}
	}
	class := params{"uri": "s3://data/public", "cachePolicy": "none"}
	v, twin := f.create(claim{name: "v", class: class}), f.create(claim{name: "twin", class: class})
	f.withMount(v, func(string) {
		f.withMount(twin, func(string) {
			_, err := f.ControllerModifyVolume(t.Context(), &csi.ControllerModifyVolumeRequest{
				VolumeId: v.GetVolumeId(), MutableParameters: params{"cachePolicy": "lru", "prefetch": "random", "quota": "2Gi"}})
			must(t, err)
			f.wantMounts("auto/none/1Gi random/lru/2Gi")
		})
		must(t, f.expand(v, 3<<30))
		wantError(t, f.expand(v, 2<<40), codes.OutOfRange, "config.quota")
		f.wantMounts("random/lru/3Gi")
		f.stop()
		restartNodes(false)
		f.wantMounts("random/lru/3Gi")
	})
	f.withMount(v, func(string) { f.wantMounts("random/lru/3Gi") })
	restartNodes(true)
	f.shell(v, "cat a", "first")
	f.withMount(v, func(string) {
		f.wantMounts("auto/none/1Gi")
		f.launch()
		f.wantMounts("random/lru/3Gi")
	})
}

func TestExpansionCachesMore(t *testing.T) {
	const files, size = 16, 1 << 20
	f := startController(t, 1)
	for i := range 2 * files {
		put(t, f.cluster, fmt.Sprint("public/", i), strings.Repeat("x", size))
	}
	v := f.create(claim{name: "v", annotations: publicData, class: params{"prefetchShards": "0"}, bytes: size})
	diskBytes := func() float64 {
		m, err := f.cluster.Nodes[0].Metrics()
		must(t, err)
		return m.Sum("shardwell_disk_used_bytes")
	}
	f.withMount(v, func(dir string) {
		read := func(first int) {
			for i := range files {
				_, err := os.ReadFile(fmt.Sprint(dir, "/", first+i))
				must(t, err)
			}
		}
		read(0)
		if diskBytes() > files*size/4 {
			t.Errorf("cached %.0f bytes with a quota of %d", diskBytes(), size)
		}
		must(t, f.expand(v, 1<<30))
		f.wantMounts("auto/epoch/1Gi")
		read(files)
		eventually(t, time.Minute, "the cache exceeds the old quota", func() bool { return diskBytes() > files*size/2 })
	})
}
