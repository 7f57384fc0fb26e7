package e2e_test

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	bucketURI  = "s3://" + bucket + "/"
	snapshotV1 = bucketURI + "snapshots/v1"
)

// runSnapshot runs `shardwell snapshot ARGS` on a host that can reach the origin.
func runSnapshot(t *testing.T, c *cluster.Cluster, args ...string) {
	t.Helper()
	_, err := trySnapshot(t, c, args...)
	must(t, err)
}

func trySnapshot(t *testing.T, c *cluster.Cluster, args ...string) (output string, _ error) {
	t.Helper()
	p, err := c.Nodes[0].Host.Start(cage.Command{
		Name: "snapshot",
		Args: append([]string{c.Tools.Shardwell, "snapshot"}, append(args, "--endpoint", c.Origin.Endpoint())...),
		Env:  []string{"AWS_ACCESS_KEY_ID=" + c.Origin.AccessKey, "AWS_SECRET_ACCESS_KEY=" + c.Origin.SecretKey},
	})
	must(t, err)
	if code, err := p.Wait(time.Minute); code != 0 || err != nil {
		return p.Output(), fmt.Errorf("snapshot %v: exit code %d, %v: %s", args, code, err, p.Output())
	}
	return p.Output(), nil
}

// SEMANTICS S1: A snapshot mount shows the same files on every node and sends no LIST requests. A
// read returns the recorded version or ESTALE, never newer data.
func TestSnapshotMount(t *testing.T) {
	for _, versioned := range []bool{true, false} {
		t.Run(fmt.Sprint("versioned=", versioned), func(t *testing.T) {
			// versitygw changes the Last-Modified time of a version when it is overwritten.
			t.Setenv("SHARDWELL_TRUST_ETAGS", fmt.Sprint(versioned))
			c := start(t, cluster.Options{Nodes: 2})
			if versioned {
				client, err := c.Origin.Client()
				must(t, err)
				must(t, client.EnableVersioning(t.Context(), bucket))
			}
			const size = 300_001
			objects := put(t, c, "train/", 6, size)
			maps.Copy(objects, put(t, c, "val/deep/", 2, size))
			put(t, c, "other/", 1, 1)
			runSnapshot(t, c, "create", snapshotV1, bucketURI+"train", bucketURI+"val")
			for _, key := range []string{"train/0000", "train/new"} {
				_, err := c.Origin.PutBytes(t.Context(), bucket, key, make([]byte, size))
				must(t, err)
			}
			must(t, c.Origin.Delete(t.Context(), bucket, "train/0001"))

			c.Origin.Reset()
			dirs := mount(t, c, bucketURI, "--snapshot", snapshotV1)
			for _, dir := range dirs {
				if names, _ := filepath.Glob(dir + "/*/*"); len(names) != 7 {
					t.Errorf("got %q, want the six training files and val/deep", names)
				}
				if versioned {
					continue
				}
				for _, key := range []string{"train/0000", "train/0001"} {
					delete(objects, key)
					for range 2 { // a live mount would switch to the new version after the first error
						if _, err := os.ReadFile(filepath.Join(dir, key)); !errors.Is(err, syscall.ESTALE) {
							t.Errorf("read %s: %v, want ESTALE", key, err)
						}
					}
				}
			}
			must(t, readAll(dirs, "", objects))
			if versioned {
				out := t.TempDir()
				_, err := c.Nodes[1].Run("get", bucketURI, out, "--snapshot", snapshotV1)
				must(t, err)
				must(t, readAll(map[int]string{0: out}, "", objects))
				if twice := c.Origin.Requests().Twice(); len(twice) > 0 {
					t.Errorf("the origin sent %q twice", twice)
				}
			}
			if lists := c.Origin.Requests().Of(origin.OpList); len(lists) > 0 {
				t.Errorf("got %v, want no LIST", lists)
			}
		})
	}
}

// A resumed mount serves its snapshot, and does not switch to a new one with the same name.
func TestSnapshotMountSurvivesRestart(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, Keeper: true})
	n := c.Nodes[0]
	objects := put(t, c, "d/", 3, 1000)
	manifest := filepath.Join(t.TempDir(), "v1")
	runSnapshot(t, c, "create", manifest, bucketURI+"d")
	dir := mountOn(t, n, bucketURI+"d", "--snapshot", manifest)
	put(t, c, "d/new/", 1, 1)
	must(t, n.Crash())
	must(t, n.Start())
	must(t, readAll(map[int]string{0: dir}, "d/", objects))

	unread := mountOn(t, n, bucketURI, "--snapshot", manifest)
	must(t, n.Crash())
	runSnapshot(t, c, "delete", manifest)
	runSnapshot(t, c, "create", manifest, bucketURI+"d")
	must(t, n.Start())
	if _, err := os.Stat(unread + "/d/new/0000"); !errors.Is(err, syscall.EIO) {
		t.Errorf("stat of a file in the replacement: %v, want EIO", err)
	}
}

// SEMANTICS S2: Mounting a snapshot gives a tenant no extra access. The [usual permission checks](#tenants) apply to
// the manifest and to each object in it.
func TestSnapshotGrantsNoAccess(t *testing.T) {
	const secret = "a-secret-key-0123456789"
	users := map[string]string{"alice": secret, "bob": secret, "carol": secret}
	c := start(t, cluster.Options{Nodes: 2, Origin: origin.Options{Users: users}})
	must(t, c.Origin.SetPolicy(t.Context(), bucket, policy(
		statement("alice", "s3:GetObject", bucket+"/*"), statement("bob", "s3:GetObject", bucket+"/snapshots/*"))))
	objects := put(t, c, "d/", 4, 1000)
	runSnapshot(t, c, "create", snapshotV1, bucketURI+"d")
	as := func(user string) []string { return append(credentials(t, user, secret), "--snapshot", snapshotV1) }

	must(t, readAll(mount(t, c, bucketURI+"d", as("alice")...), "d/", objects))
	dir := mountOn(t, c.Nodes[0], bucketURI+"d", as("bob")...)
	wantDenied(t, "before listing", dir+"/0000")
	_, err := os.ReadDir(dir)
	must(t, err)
	wantDenied(t, "after listing", dir+"/0001")
	if _, err := c.Nodes[0].Mount(bucketURI+"d", as("carol")...); err == nil {
		t.Error("carol mounted a cached manifest that she may not read")
	}
	runSnapshot(t, c, "delete", snapshotV1)
}

// SEMANTICS S3: Warming a snapshot downloads only the object versions that are not already cached. A pinned snapshot
// can be mounted and read during an origin outage.
func TestWarmSnapshot(t *testing.T) {
	const size, snapshotV2 = 300_001, bucketURI + "snapshots/v2"
	shared := t.TempDir()
	c := start(t, cluster.Options{Nodes: 3, Flags: []string{"--origin-dir", shared}})
	objects := put(t, c, "d/", 8, size)
	warm := func(snapshot string, wantObjects int64) {
		t.Helper()
		runSnapshot(t, c, "create", snapshot, bucketURI+"d")
		c.Origin.Reset()
		_, err := c.Nodes[0].Run("warm", bucketURI+"d", "--snapshot", snapshot, "--pin", "--replicas", "2")
		must(t, err)
		if r := c.Origin.Requests(); r.Bytes()/size != wantObjects || len(r.Of(origin.OpList)) > 0 {
			t.Errorf("warming %s caused %v, want %d objects and no LIST", snapshot, r, wantObjects)
		}
	}
	warm(snapshotV1, 8)
	for _, key := range []string{"d/0000", "d/new"} {
		_, err := c.Origin.PutBytes(t.Context(), bucket, key, make([]byte, size))
		must(t, err)
	}
	warm(snapshotV2, 2)
	warm(filepath.Join(shared, "local"), 0)
	if r, _ := c.Nodes[0].Run("warm", "s3://other/d", "--snapshot", snapshotV1, "--check"); r.Code != 2 {
		t.Errorf("another bucket: exit code %d, want 2", r.Code)
	}
	_, err := c.Nodes[0].Run("refresh", bucketURI) // only the pin still has the manifest's version
	must(t, err)
	must(t, c.Origin.Stop())
	must(t, c.Nodes[0].Kill())
	must(t, readAll(map[int]string{0: mountOn(t, c.Nodes[2], bucketURI+"d", "--snapshot", snapshotV1)}, "d/", objects))
}
