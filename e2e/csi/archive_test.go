package csi_test

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"google.golang.org/grpc/codes"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// The volume's Secret writes the archive, also after the Secret has changed and the Pod has ended.
func TestVolumeWithArchive(t *testing.T) {
	shared := t.TempDir()
	users := params{"old": "old-secret-key", "new": "new-secret-key", "nobody": "unused-secret-key"}
	c := start(t, cluster.Options{
		Nodes: 1, Flags: []string{"--anonymous", "--origin-dir", shared}, Origin: origin.Options{Users: users},
	})
	allow := func(user string) {
		must(t, c.Origin.SetPolicy(t.Context(), bucket, `{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", `+
			`"Principal": {"AWS": ["`+user+`"]}, "Action": ["s3:*"], `+
			`"Resource": ["arn:aws:s3:::data", "arn:aws:s3:::data/*"]}]}`))
	}
	allow("old")
	d := startDriver(t, c, "--allow-node-writes", "team=file://"+shared, "--allow-writable", "team")
	req, err := d.Request("job", params{"uri": "file://" + shared + "/run", "writable": "true", "archive": "s3://data/run"})
	must(t, err)
	req.Readonly = false
	_, err = d.Node.NodePublishVolume(t.Context(), req)
	wantError(t, err, codes.PermissionDenied, "may not write to s3://data/run")
	publishAs := func(user string) {
		req.Secrets = params{"AWS_ACCESS_KEY_ID": user, "AWS_SECRET_ACCESS_KEY": users[user]}
		_, err := d.Node.NodePublishVolume(t.Context(), req)
		must(t, err)
	}
	run := func(script string) {
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", "cd "+req.TargetPath+"; "+script, c.Tools.Shardwell)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
	}
	client, err := c.Origin.Client()
	must(t, err)
	archived := func(name string) string {
		object, err := client.GetObject(t.Context(), bucket, "run/"+name, minio.GetObjectOptions{})
		must(t, err)
		defer object.Close()
		data, _ := io.ReadAll(object) // empty if there is none
		return string(data)
	}
	publishAs("old")
	run(`printf one > tmp; mv tmp step-1; "$0" sync .`)
	if archived("step-1") != "one" {
		t.Error("sync returned before the archive had the rename")
	}

	allow("nobody")
	run(`printf two > step-2; printf three > step-3; rm step-1 step-2`)
	publishAs("new")
	must(t, d.Unpublish(t.Context(), "job"))
	allow("new")
	eventually(t, time.Minute, "the archive catches up", func() bool { return archived("step-3") == "three" })
	if archived("step-1") != "one" {
		t.Error("the archive lacks a pruned checkpoint")
	}
	if _, err := os.Stat(filepath.Join(shared, "run", "step-2")); err == nil {
		t.Error("the directory still has a pruned checkpoint")
	}
}
