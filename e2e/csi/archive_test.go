package csi_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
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

// A volume saves through node disks, a shared directory and a bucket. It acknowledges nothing that the directory
// would refuse. Its node is lost, and the other one, which has no mount, completes the save as the volume's user.
func TestVolumeWithThreeTiers(t *testing.T) {
	shared := t.TempDir()
	dir := shared + "/run/"
	must(t, os.MkdirAll(dir+"foreign/empty", 0o755))
	must(t, errors.Join(os.Chown(dir+"foreign", 2000, 2000), os.WriteFile(dir+"private", []byte("kept"), 0o644)))
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-dir", shared, "--max-origin-rate", "4Mi"}})
	d := startDriver(t, c, "--allow-node-writes", "team=file://"+shared, "--allow-writable", "team")
	publish := func(name string) (string, error) {
		req, err := d.Request(name, params{
			"uri": "file://" + shared + "/" + name, "writable": "true", "durability": "peer", "archive": "s3://data/" + name,
		})
		must(t, err)
		req.Readonly = false
		req.Secrets = params{"AWS_ACCESS_KEY_ID": c.Origin.AccessKey, "AWS_SECRET_ACCESS_KEY": c.Origin.SecretKey}
		_, err = d.Node.NodePublishVolume(t.Context(), req)
		return req.TargetPath + "/", err
	}
	_, err := c.Nodes[1].Mount("file://"+shared+"/admin", "--writable", "--durability=peer")
	must(t, err)
	_, err = publish("admin")
	wantError(t, err, codes.PermissionDenied, "peer durability is not possible")

	volume, err := publish("run")
	must(t, err)
	const files = 20 // enough for deletions to go ahead of the journal
	for i := range files + 1 {
		must(t, os.WriteFile(fmt.Sprint(volume, i), nil, 0o644))
	}
	for i := range files {
		must(t, syscall.Unlink(fmt.Sprint(volume, i+1)))
	}
	for i, err := range []error{
		syscall.Unlink(volume + "private"),
		os.WriteFile(volume+"private", []byte("changed"), 0o644),
		os.Rename(volume+"private", volume+"moved"),
		os.Rename(volume+"0", volume+"private"),
		os.Rename(volume+"0", volume+"foreign/new"),
		os.Rename(volume+"foreign", volume+"moved"),
		os.WriteFile(volume+"foreign/new", nil, 0o644),
		os.Mkdir(volume+"foreign/dir", 0o755),
		syscall.Rmdir(volume + "foreign/empty"),
	} {
		isRename := errors.As(err, new(*os.LinkError)) // reports a refusal as EIO, with either durability
		if !errors.Is(err, syscall.EACCES) && (!isRename || !errors.Is(err, syscall.EIO)) {
			t.Errorf("forbidden change %d returned %v", i, err)
		}
	}

	weights := strings.Repeat("weights ", 3<<20)
	must(t, os.Mkdir(volume+"step", 0o755))
	must(t, os.WriteFile(volume+"step/weights", []byte(weights), 0o644))
	must(t, os.WriteFile(volume+"latest", []byte("step"), 0o644))
	must(t, c.Nodes[0].Kill())
	_, err = os.Stat(dir + "step/weights")
	t.Logf("the file was only on the node disks: %t", err != nil)
	eventually(t, 2*time.Minute, "the other node completes the save", func() bool {
		_, err := os.Stat(dir + "latest")
		return err == nil
	})

	must(t, c.Nodes[0].Start())
	must(t, d.Unpublish(t.Context(), "run"))

	// Volumes could change the administrator's files through a shared journal.
	_, err = c.Nodes[1].Mount("file://"+dir, "--writable", "--durability=peer", "--archive=s3://data/run")
	if err == nil || !strings.Contains(err.Error(), "its journal belongs to volumes") {
		t.Errorf("the administrator's mount of the volume's journal returned %v", err)
	}
	admin, err := c.Nodes[1].Mount("file://"+dir, "--writable", "--durability=bucket", "--archive=s3://data/run")
	must(t, err)
	_, err = c.Nodes[1].Command("sync", admin)
	must(t, err)
	for _, name := range []string{".shardwell-journal", "step", "step/weights", "latest"} {
		var st syscall.Stat_t
		if err := syscall.Stat(dir+name, &st); err != nil || st.Uid != 65533 {
			t.Errorf("%s belongs to user %d: %v", name, st.Uid, err)
		}
	}
	client, err := c.Origin.Client()
	must(t, err)
	for name, want := range (params{"step/weights": weights, "latest": "step", "private": "kept"}) {
		object, err := client.GetObject(t.Context(), bucket, "run/"+name, minio.GetObjectOptions{})
		must(t, err)
		got, err := io.ReadAll(object)
		must(t, errors.Join(err, object.Close()))
		if string(got) != want {
			t.Errorf("the archive has %s = %.20q, want %.20q", name, got, want)
		}
	}
}
