package csi_test

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// endPodWithUnsavedLog returns a cluster whose origin has refused the log of a Pod that has ended.
func endPodWithUnsavedLog(t *testing.T) *cluster.Cluster {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true})
	d := startDriver(t, c, "--allow-writable", "team")
	req, err := d.Request("job", params{"uri": "s3://data/run", "writable": "true", "lazyAppends": "log"})
	must(t, err)
	req.Readonly = false
	req.Secrets = params{"AWS_ACCESS_KEY_ID": c.Origin.AccessKey, "AWS_SECRET_ACCESS_KEY": c.Origin.SecretKey}
	_, err = d.Node.NodePublishVolume(t.Context(), req)
	must(t, err)
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpOther {
			return &origin.Fault{Status: 403}
		}
		return nil
	})
	must(t, exec.CommandContext(t.Context(), "sh", "-ec", `echo 1 >>"$0"; echo 2 >>"$0"`, req.TargetPath+"/log").Run())
	unpublishAll(t, d, "job")
	return c
}

// Whatever ends the daemon, the next one has the log on its disk and says so.
func TestLogOutlastsDaemon(t *testing.T) {
	for name, end := range map[string]func(*cluster.Node) error{
		"stop": (*cluster.Node).Stop,
		// If the keeper survives a crash, the next daemon repeats the upload instead.
		"crash": func(n *cluster.Node) error { return errors.Join(n.Crash(), n.Keeper.Kill(), n.StartKeeper()) },
	} {
		t.Run(name, func(t *testing.T) {
			node := endPodWithUnsavedLog(t).Nodes[0]
			must(t, end(node))
			must(t, node.Start())
			eventually(t, time.Minute, "status names the copy", func() bool {
				result, _ := node.Run("status")
				return strings.Contains(result.Stdout, "run%2Flog")
			})
			copies, _ := filepath.Glob(node.CacheDir + "/unsaved/*/*")
			if len(copies) != 1 {
				t.Fatalf("copies = %q, want one", copies)
			}
			if got, err := os.ReadFile(copies[0]); string(got) != "1\n2\n" {
				t.Errorf("the copy has %q: %v", got, err)
			}
			if _, err := node.Run("drain"); err == nil || !strings.Contains(err.Error(), copies[0]) {
				t.Fatalf("drain does not name the only copy of the log: %v", err)
			}
			must(t, os.Remove(copies[0]))
			_, err := node.Run("drain")
			must(t, err)
		})
	}
}

// The node names the log until it has stored it.
func TestLogOutlastsVolume(t *testing.T) {
	c := endPodWithUnsavedLog(t)
	node := c.Nodes[0]
	if _, err := node.Run("drain"); err == nil || !strings.Contains(err.Error(), `"run/log"`) {
		t.Fatalf("drain does not name the log: %v", err)
	}
	eventually(t, time.Minute, "status names the log", func() bool {
		result, _ := node.Run("status")
		return strings.Contains(result.Stdout, `"run/log"`)
	})
	c.Origin.SetFault(nil)
	eventually(t, time.Minute, "the drain succeeds", func() bool {
		_, err := node.Run("drain")
		return err == nil
	})
	client, err := c.Origin.Client()
	must(t, err)
	object, err := client.GetObject(t.Context(), bucket, "run/log", minio.GetObjectOptions{})
	must(t, err)
	defer object.Close()
	if got, err := io.ReadAll(object); string(got) != "1\n2\n" {
		t.Errorf("the log has %q: %v", got, err)
	}
}

func TestUnpublishStoresAppendsOfSharedMount(t *testing.T) {
	const size = 20 << 20 // gives an interval that outlasts the test
	c := start(t, cluster.Options{Nodes: 1, Keeper: true})
	d := startDriver(t, c, "--allow-writable", "team")
	var target string
	for _, name := range []string{"stays", "ends"} {
		req, err := d.Request(name, params{"uri": "s3://data/run", "writable": "true"})
		must(t, err)
		req.Readonly = false
		req.Secrets = params{"AWS_ACCESS_KEY_ID": c.Origin.AccessKey, "AWS_SECRET_ACCESS_KEY": c.Origin.SecretKey}
		_, err = d.Node.NodePublishVolume(t.Context(), req)
		must(t, err)
		target = req.TargetPath
	}
	client, err := c.Origin.Client()
	must(t, err)
	wantStored := func(want int64) {
		t.Helper()
		info, err := client.StatObject(t.Context(), bucket, "run/tfevents", minio.StatObjectOptions{})
		if err != nil || info.Size != want {
			t.Errorf("the bucket has %d bytes, want %d: %v", info.Size, want, err)
		}
	}
	must(t, os.WriteFile(target+"/tfevents", make([]byte, size), 0o644))
	must(t, exec.CommandContext(t.Context(), "sh", "-ec", `echo >>"$0"`, target+"/tfevents").Run())
	wantStored(size)
	must(t, d.Unpublish(t.Context(), "ends"))
	wantStored(size + 1)
	unpublishAll(t, d, "stays")
}
