package node

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/mount"
)

// newSharedDirectory returns an origin directory in which only public and open/public are readable for all.
func newSharedDirectory(t *testing.T) string {
	root := t.TempDir()
	err := errors.Join(os.Mkdir(root+"/open", 0o755), os.Mkdir(root+"/closed", 0o700))
	for name, mode := range map[string]os.FileMode{
		"public": 0o644, "token": 0o600, "open/public": 0o644, "closed/file": 0o644,
	} {
		path := filepath.Join(root, name)
		err = errors.Join(err, os.WriteFile(path, []byte(name), mode), os.Chown(path, 1234, 1234))
	}
	err = errors.Join(err, os.Symlink("closed/file", root+"/link"), os.Symlink("open/public", root+"/good"))
	if err != nil {
		t.Skipf("cannot create files of another user: %v", err)
	}
	return root
}

func TestVolumeObeysFilePermissions(t *testing.T) {
	t.Parallel()
	needMounts(t)
	root := newSharedDirectory(t)
	cfg := testConfig(t, newOrigin(t, nil).URL())
	cfg.OriginDirs = []string{root}
	n := start(t, cfg)
	private := map[string][]byte{"token": []byte("token"), "closed/file": []byte("closed/file"), "link": []byte("closed/file")}
	mustRead(t, n.mountOn(t, "file://"+root), private) // the administrator puts them in the cache
	for _, writable := range []string{"false", "true"} {
		dir := mountpoint(t)
		_, err := n.Mount(t.Context(), mount.Request{
			URI: "file://" + root, Dir: dir, Tenant: auth.Tenant{Name: "team"},
			Options: map[string]string{"writable": writable},
		})
		if err != nil {
			t.Fatal(err)
		}
		if names, err := namesIn(dir); len(names) != 6 || err != nil {
			t.Errorf("writable=%s: the root has %q, %v", writable, names, err)
		}
		mustRead(t, dir, map[string][]byte{"public": []byte("public"), "good": []byte("open/public")})
		for name := range private {
			denied(t, "writable="+writable, filepath.Join(dir, name))
		}
		if names, err := namesIn(dir + "/closed"); !errors.Is(err, syscall.EACCES) {
			t.Errorf("writable=%s: a private directory has %q, %v", writable, names, err)
		}
		if err := os.Chmod(root+"/public", 0o600); err != nil {
			t.Fatal(err)
		}
		denied(t, "after chmod", dir+"/public")
		if err := os.Chmod(root+"/public", 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func TestReadableFileDoesNotExposeItsPrivatePredecessor(t *testing.T) {
	t.Parallel()
	needMounts(t)
	root := newSharedDirectory(t)
	cfg := testConfig(t, newOrigin(t, nil).URL())
	cfg.OriginDirs = []string{root}
	n := start(t, cfg)
	mustRead(t, n.mountOn(t, "file://"+root), map[string][]byte{"token": []byte("token")})
	dir := mountpoint(t)
	if _, err := n.Mount(t.Context(), mount.Request{URI: "file://" + root, Dir: dir, Tenant: auth.Tenant{Name: "team"}}); err != nil {
		t.Fatal(err)
	}
	denied(t, "the private file", dir+"/token")
	if err := os.Rename(root+"/public", root+"/token"); err != nil {
		t.Fatal(err)
	}
	mustRead(t, dir, map[string][]byte{"token": []byte("public")})
}

func TestArchiveOfVolumeOmitsPrivateFiles(t *testing.T) {
	t.Parallel()
	needMounts(t)
	root := newSharedDirectory(t)
	cfg := testConfig(t, newOrigin(t, nil).URL())
	cfg.OriginDirs = []string{root}
	n := start(t, cfg)
	_, err := n.Mount(t.Context(), mount.Request{
		URI: "file://" + root, Dir: mountpoint(t), Tenant: auth.Tenant{Name: "team"},
		Options: map[string]string{"writable": "true", "archive": "s3://data/copy"},
	})
	if err != nil {
		t.Fatal(err)
	}
	bucket := n.mountWith(t, "s3://data/", map[string]string{"consistency": "open"})
	public := map[string][]byte{"copy/public": []byte("public"), "copy/open/public": []byte("open/public")}
	until(t, "the pass has ended", func() bool { return readAll(bucket, public) == nil && len(n.backlogs()) == 0 })
	for _, name := range []string{"token", "closed"} {
		if err := syscall.Stat(bucket+"/copy/"+name, new(syscall.Stat_t)); !errors.Is(err, syscall.ENOENT) {
			t.Errorf("%s in the archive: %v, want ENOENT", name, err)
		}
	}
}

// A Pod reads the private files of its volume under any user ID, and their copies are private. An ACL can exclude it.
func TestVolumeShowsPrivateFilesAsPrivate(t *testing.T) {
	t.Parallel()
	needMounts(t)
	root := newSharedDirectory(t)
	// user::rw- user:65533:--- group::r-- mask::r-- other::r--
	const acl = "\x02\x00\x00\x00" + "\x01\x00\x06\x00\x00\x00\x00\x00" + "\x02\x00\x00\x00\xfd\xff\x00\x00" +
		"\x04\x00\x04\x00\x00\x00\x00\x00" + "\x10\x00\x04\x00\x00\x00\x00\x00" + "\x20\x00\x04\x00\x00\x00\x00\x00"
	if err := syscall.Setxattr(root+"/public", "system.posix_acl_access", []byte(acl), 0); err != nil {
		t.Skipf("cannot set an ACL: %v", err)
	}
	cfg := testConfig(t, newOrigin(t, nil).URL())
	cfg.OriginDirs = []string{root}
	n := start(t, cfg)
	volume := func(writable string) string {
		dir := mountpoint(t)
		_, err := n.Mount(t.Context(), mount.Request{
			URI: "file://" + root, Dir: dir, Tenant: auth.Tenant{Name: "team"}, Options: map[string]string{
				"writable": writable, "allowOther": "true", "fileMode": "0666", "dirMode": "0777", "uid": "0", "gid": "0",
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		return dir
	}
	pod := func(uid int, dir, script string) error {
		const asUser = `cd "$0" && exec setpriv --reuid "$1" --regid "$1" --clear-groups sh -ec "$2"`
		out, err := exec.CommandContext(t.Context(), "sh", "-c", asUser, dir, strconv.Itoa(uid), script).CombinedOutput()
		if err != nil {
			return fmt.Errorf("user %d: %s: %s%w", uid, script, out, err)
		}
		return nil
	}
	const save = `umask 077; mkdir run; echo 1 >run/model; if chgrp 4321 run/model; then exit 1; fi
		chown 1:4321 run/model; chmod 640 run/model`
	if err := pod(0, volume("true"), save); err != nil {
		t.Fatal(err)
	}
	for _, writable := range []string{"false", "true"} {
		dir := volume(writable)
		denied(t, "a file whose ACL excludes volumes", dir+"/public")
		var pods errgroup.Group
		for uid := 1000; uid < 1004; uid++ {
			pods.Go(func() error {
				return pod(uid, dir, `for i in $(seq 20); do
					read -r line <run/model; test "$(stat -c %a run run/model | xargs)" = "700 600"; done`)
			})
		}
		if err := pods.Wait(); err != nil {
			t.Errorf("writable=%s: %v", writable, err)
		}
	}
}

// The first call on a new volume may be the stat from which cp takes the mode of its copy.
func TestPrivateRootOfAVolumeIsPrivateAtOnce(t *testing.T) {
	t.Parallel()
	needMounts(t)
	root := newSharedDirectory(t)
	if err := errors.Join(os.Chown(root, 1234, 1234), os.Chown(root+"/closed", 1234, 1234)); err != nil {
		t.Fatal(err)
	}
	cfg := testConfig(t, newOrigin(t, nil).URL())
	cfg.OriginDirs = []string{root}
	n := start(t, cfg)
	for _, writable := range []string{"false", "true"} {
		dir := mountpoint(t)
		_, err := n.Mount(t.Context(), mount.Request{
			URI: "file://" + root + "/closed", Dir: dir, Tenant: auth.Tenant{Name: "team"},
			Options: map[string]string{
				"writable": writable, "allowOther": "true", "dirMode": "0777", "uid": "0", "gid": "2000",
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		const asPod = `cd "$0" && exec setpriv --reuid 1000 --regid 1000 --clear-groups sh -ec "stat -c %a .; cat file"`
		out, err := exec.CommandContext(t.Context(), "sh", "-c", asPod, dir).CombinedOutput()
		if err != nil || string(out) != "700\nclosed/file" {
			t.Errorf("writable=%s: a Pod gets %q, %v", writable, out, err)
		}
	}
}
