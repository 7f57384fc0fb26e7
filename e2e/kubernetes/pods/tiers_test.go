package pods_test

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"
)

// A Pod saves through node disks, a shared directory and a bucket, and may not touch another user's file. Its node
// is lost before the directory has the checkpoint. A Pod on the other node reads it, and the archive receives it.
func TestThreeTiersWithLostNode(t *testing.T) {
	name := unique("tiers")
	shared := filepath.Join(env.cage.Dir, name) // all nodes see the host's files
	must(t, os.Mkdir(shared, 0o755))
	must(t, os.WriteFile(shared+"/private", nil, 0o644))
	archive := "s3://" + checkpoints + "/" + name
	t.Cleanup(func() { upgrade(t) })
	upgrade(t, "--set-json", fmt.Sprintf(`'origin.dirs=[{"path": %q, "writable": true}]'`, shared),
		"--set-json", fmt.Sprintf(`'csi.config.allowNodeWrites=["%s=file://%s", "*=s3://checkpoints/"]'`, users, shared),
		"--set", "config.maxOriginRate=1Mi") // the checkpoint then needs half a minute for each tier
	volume := fmt.Sprintf(`{name: data, csi: {driver: csi.shardwell.io, volumeAttributes: `+
		`{uri: "file://%s", writable: "true", durability: peer, archive: %q}}}`, shared, archive)

	// The survivor starts first, so that it does not depend on how Kubernetes treats a lost node.
	survivor := create(t, pod{
		name: "tiers-survivor", node: env.kube.Workers[1].Name, volume: volume, mount: "mountPath: /data",
		script: `set -e; cd /data
until [ -e resume ]; do sleep 1; done
sha256sum weights latest private resume`,
	})
	waitReady(t, survivor)
	writer := pod{name: "tiers-writer", volume: volume, mount: "mountPath: /data", script: `set -e; set -o pipefail; cd /data
if rm -f private 2>/dev/null || mv private moved 2>/dev/null; then echo "changed another user's file"; exit 1; fi
head -c 33554432 /dev/urandom | tee weights | sha256sum | sed s/-/weights/
echo weights | tee latest | sha256sum | sed s/-/latest/
echo saved; exec sleep 3600`}
	create(t, writer)
	eventually(t, "the Pod has saved", func() bool {
		if phase(t, writer) == "Failed" {
			fail(t, "pod %s failed: %s", writer.name, writer.log())
		}
		return strings.HasSuffix(writer.log(), "saved\n")
	})
	saved := strings.TrimSuffix(writer.log(), "saved\n")

	t.Cleanup(func() {
		must(t, env.node.Start())
		waitField(t, writer.uri(), "{.status.phase}", "Failed") // the kubelet reports again
		rollOut(t)
	})
	must(t, env.node.Stop())
	if _, err := os.Stat(shared + "/weights"); err == nil {
		t.Error("the directory had the checkpoint before the node was lost")
	}
	must(t, os.WriteFile(shared+"/resume", nil, 0o644))
	waitEnd(t, survivor)
	read := survivor.log()
	if !strings.HasPrefix(read, saved) {
		t.Errorf("the survivor read:\n%sbut the writer saved:\n%s", read, saved)
	}

	client, err := env.origin.Client()
	must(t, err)
	stored := func(key string) string {
		object, err := client.GetObject(t.Context(), checkpoints, name+"/"+key, minio.GetObjectOptions{})
		must(t, err)
		defer object.Close()
		data, _ := io.ReadAll(object) // a missing object gives no data
		return string(data)
	}
	eventually(t, "the archive is complete", func() bool {
		return stored("latest") != "" && strings.Contains(stored(".shardwell-incomplete"), `"directories":[]`)
	})
	must(t, client.RemoveObject(t.Context(), checkpoints, name+"/.shardwell-incomplete", minio.RemoveObjectOptions{}))
	wantObjects(t, checkpoints, name, writtenFiles(read))
	var st syscall.Stat_t
	if err := syscall.Stat(shared+"/weights", &st); err != nil || st.Uid != 65533 {
		t.Errorf("the checkpoint belongs to user %d, not to that of volumes: %v", st.Uid, err)
	}
}
