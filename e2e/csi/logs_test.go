package csi_test

import (
	"io"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A Pod ends while the origin refuses its log. The node says so until it has stored the log.
func TestLogOutlastsVolume(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true})
	d := startDriver(t, c, "--allow-writable", "team")
	req, err := d.Request("job", params{"uri": "s3://data/run", "writable": "true"})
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
