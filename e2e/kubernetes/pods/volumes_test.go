package pods_test

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/e2e/origin"
)

// The daemons find each other through DNS, read their topology labels and remove the startup taint.
func TestInstalled(t *testing.T) {
	t.Parallel()
	rollOut(t)
	for _, n := range env.kube.Workers {
		waitField(t, "/api/v1/nodes/"+n.Name, "{.spec.taints}", "")
		waitField(t, csiNodes+"/"+n.Name, "{.spec.drivers[*].name}", "csi.shardwell.io")
		s := waitStatus(t, n, "the keeper is connected", func(s status) bool { return s.Keeper == "connected" })
		for i, m := range s.Members {
			want := env.kube.Workers[i]
			if m.Name != want.Name || m.Rack != want.Rack || !strings.HasPrefix(m.Address, want.Host.IP+":") {
				t.Errorf("%s reports member %+v, want %+v", n.Name, m, want)
			}
		}
	}
}

// TestPermissions checks the service account with startupTaint enabled.
func TestPermissions(t *testing.T) {
	t.Parallel()
	for request, want := range map[string]string{
		"get nodes": "yes", "patch nodes": "yes", "get csinodes.storage.k8s.io": "yes", "create events": "yes", "list events": "no",
		"list nodes": "no", "update nodes": "no", "delete nodes": "no", "get pods": "no", "list pods": "no", "get secrets": "no", "create pods": "no",
		"get configmaps": "no", "get persistentvolumes": "no", "create serviceaccounts/token": "no", "* *": "no",
	} {
		args := append([]string{"kubectl", "auth", "can-i"}, strings.Fields(request)...)
		got, err := run("", append(args, "--as=system:serviceaccount:"+system+":shardwell", "-n", system)...)
		got = strings.TrimSpace(got)
		if got != want { // kubectl also exits non-zero for "no"
			t.Errorf("%s: %q, %v", request, got, err)
		}
	}
	const token = "/var/run/secrets/kubernetes.io/serviceaccount"
	for container, want := range map[string]bool{"node": false, "csi": true} {
		mounts := kubectl(t, "-n", system, "get", "daemonset", "shardwell", "-o",
			fmt.Sprintf("jsonpath={.spec.template.spec.containers[?(@.name==%q)].volumeMounts[*].mountPath}", container))
		if strings.Contains(mounts, token) != want {
			t.Errorf("container %s has a token: %v", container, !want)
		}
	}
}

// The kubelet reports PersistentVolumes in its metrics and inline volumes in its summary.
func TestStatistics(t *testing.T) {
	t.Parallel()
	const n, size = 3, 1 << 20
	f := put(t, "statistics", n, size)
	apply(t, staticVolume("statistics"))
	reads := f.check("/data") + "cd /; exec sleep 3600"
	for _, p := range []pod{
		{name: "statistics-static", script: reads, volume: "{name: data, persistentVolumeClaim: {claimName: statistics, readOnly: true}}"},
		{name: "statistics-inline", script: reads, volume: inline("statistics")},
	} {
		waitReady(t, create(t, p))
	}
	for _, name := range []string{"capacity", "used"} {
		line := fmt.Sprintf(`kubelet_volume_stats_%s_bytes{namespace=%q,persistentvolumeclaim="statistics"} %.6e`, name, users, float64(n*size))
		eventually(t, "the kubelet has the metric "+line, func() bool {
			return strings.Contains(kubectl(t, "get", "--raw", "/api/v1/nodes/node-1/proxy/metrics"), line)
		})
	}
	var last string
	eventually(t, "the summary has the inline volume", func() bool {
		last = kubectl(t, "get", "--raw", "/api/v1/nodes/node-1/proxy/stats/summary")
		var summary struct {
			Pods []struct {
				PodRef struct{ Name string }
				Volume []struct {
					Name                     string
					CapacityBytes, UsedBytes int64
				}
			}
		}
		if err := json.Unmarshal([]byte(last), &summary); err != nil {
			t.Fatal(err)
		}
		for _, p := range summary.Pods {
			for _, v := range p.Volume {
				if p.PodRef.Name == "statistics-inline" && v.Name == "data" && v.CapacityBytes == n*size && v.UsedBytes == n*size {
					return true
				}
			}
		}
		return false
	})
}

// A restricted Pod reads a WebDataset correctly, and the origin sends each byte once.
func TestWholeDataset(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(env.cage.Dir, unique("wds"))
	sizes, err := dataset.WebDataset(env.tools.Python, env.tools.Scripts, env.tools.Pictures, dir, 5, 400, 8)
	if err != nil {
		t.Fatal(err)
	}
	if err := env.origin.PutTree(t.Context(), bucket, unique("wds")+"/", dir); err != nil {
		t.Fatal(err)
	}
	f := files{}
	manifest, err := os.Stat(filepath.Join(dir, "manifest.json"))
	must(t, err)
	bytes := manifest.Size()
	for name, size := range sizes {
		f[name] = sumOf(t, filepath.Join(dir, name))
		bytes += size
	}
	f["manifest.json"] = sumOf(t, filepath.Join(dir, "manifest.json"))
	runPods(t, pod{name: "whole", script: f.check("/data"), volume: inline("wds")})
	wantOriginBytes(t, "wds", bytes)

	// Read it with the webdataset library from the host.
	python, err := filepath.EvalSymlinks(filepath.Join(env.tools.Root, ".cache", "frameworks"))
	must(t, err)
	mounts, volumes := hostPaths("/usr", "/lib", "/lib64", "/etc", env.tools.Scripts, python)
	runPods(t, pod{
		name: "webdataset", ns: "default", volume: inline("wds"), security: "runAsUser: 1000",
		script:  fmt.Sprintf("%s/bin/python %s/epoch.py /data /data/manifest.json 2 2", python, env.tools.Scripts),
		mounts:  mounts + "{name: tmp, mountPath: /tmp}, {name: shm, mountPath: /dev/shm}",
		volumes: volumes + "{name: tmp, emptyDir: {}}, {name: shm, emptyDir: {medium: Memory}}",
	})
	runPods(t, pod{name: "again", script: f.check("/data"), volume: inline("wds")})
	wantOriginBytes(t, "wds", bytes)
}

// hostPaths returns the YAML list items that mount host directories at the same paths in a Pod.
func hostPaths(dirs ...string) (mounts, volumes string) {
	for i, dir := range dirs {
		mounts += fmt.Sprintf("{name: host-%d, mountPath: %q, readOnly: true},", i, dir)
		volumes += fmt.Sprintf("{name: host-%d, hostPath: {path: %q}},", i, dir)
	}
	return mounts, volumes
}

func TestTwoPodsShare(t *testing.T) {
	t.Parallel()
	f := put(t, "two", 6, 20<<20)
	runPods(t,
		pod{name: "two-a", script: f.check("/data"), volume: inline("two")},
		pod{name: "two-b", script: f.check("/data"), volume: inline("two")},
	)
	wantOriginBytes(t, "two", 6*20<<20)
	heads := map[string]int{}
	for _, r := range requests("two").Of(origin.OpHead) {
		if r.Hedge {
			continue
		}
		heads[r.Key]++
		if heads[r.Key] > 1 {
			t.Errorf("duplicate HEAD: %+v", r)
		}
	}
}

// TestVolumeForms covers subPath, fsGroup, mount options and several volumes in one Pod.
func TestVolumeForms(t *testing.T) {
	t.Parallel()
	f := put(t, "forms/deep/er", 3, 1<<20)
	owners := f.check("/data") + "stat -c '%u %g %a' /data/part-0000.bin /data"
	out := runPods(t,
		pod{name: "sub-path", script: f.check("/data"), volume: inline("forms"), mount: "mountPath: /data, subPath: deep/er, readOnly: true"},
		pod{name: "fs-group", script: owners, volume: inline("forms/deep/er", "fileMode: '0440'", "dirMode: '0550'"),
			security: "runAsNonRoot: true, runAsUser: 1000, fsGroup: 2000, seccompProfile: {type: RuntimeDefault}"},
		pod{name: "options", script: owners, volume: inline("forms/deep/er", "mountOptions: 'uid=1000,gid=3000,file-mode=0400,dir-mode=0500'")},
		pod{name: "several", script: f.check("/data") + f.check("/data2"), volume: inline("forms/deep/er"),
			mounts: "{name: data2, mountPath: /data2}", volumes: strings.Replace(inline("forms/deep/er"), "name: data", "name: data2", 1)},
	)
	if got := out["fs-group"]; got != "verified\n0 2000 440\n0 2000 550\n" {
		t.Errorf("owner, group and mode with fsGroup: %q", got)
	}
	if got := out["options"]; got != "verified\n1000 3000 400\n1000 3000 500\n" {
		t.Errorf("owner, group and mode with options: %q", got)
	}
}

// staticVolume returns a PersistentVolume and its claim.
func staticVolume(prefix string) string {
	return strings.NewReplacer("NAMESPACE", users, "BUCKET", bucket, "NAME", prefix, "PREFIX", unique(prefix)).Replace(`
apiVersion: v1
kind: PersistentVolume
metadata: {name: NAME}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadOnlyMany]
  storageClassName: ""
  claimRef: {namespace: NAMESPACE, name: NAME}
  mountOptions: [file-mode=0444]
  csi: {driver: csi.shardwell.io, volumeHandle: NAME, readOnly: true, volumeAttributes: {bucketName: BUCKET, prefix: PREFIX}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: NAME, namespace: NAMESPACE}
spec:
  accessModes: [ReadOnlyMany]
  storageClassName: ""
  volumeName: NAME
  resources: {requests: {storage: 1Gi}}
`)
}

func TestStaticVolume(t *testing.T) {
	t.Parallel()
	f := put(t, "static", 3, 4<<20)
	apply(t, staticVolume("static"))
	volume := "{name: data, persistentVolumeClaim: {claimName: static, readOnly: true}}"
	runPods(t, pod{name: "static-a", script: f.check("/data"), volume: volume}, pod{name: "static-b", script: f.check("/data"), volume: volume})
}

func sumOf(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	digest := sha256.Sum256(data)
	return hex.EncodeToString(digest[:])
}
