package e2e_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const projectGID = 61000 // a supplementary group of every localUser

// A localUser runs shell commands without privileges, in a home directory that others can search.
type localUser struct {
	t    *testing.T
	uid  uint32
	home string
	env  []string

	unshare uintptr // namespaces that each command gets for itself
}

func newLocalUser(t *testing.T, c *cluster.Cluster, name string, uid uint32) *localUser {
	u := &localUser{t: t, uid: uid, home: filepath.Join(c.Cage.Dir, name)}
	must(t, os.Mkdir(u.home, 0o755))
	must(t, os.Chown(u.home, int(uid), int(uid)))
	u.env = []string{
		"HOME=" + u.home, "XDG_RUNTIME_DIR=" + u.home, "PATH=" + c.Cage.Dir + ":/usr/bin:/bin", "LC_ALL=C",
		"SHARDWELL_CONTROL_SOCKET=" + c.Nodes[0].Socket, "AWS_EC2_METADATA_DISABLED=true",
	}
	return u
}

// run runs script and requires an exit code and a pattern in the output, which it returns.
func (u *localUser) run(code int, pattern, script string) string {
	u.t.Helper()
	ctx, cancel := context.WithTimeout(u.t.Context(), toolWait)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/bin/sh", "-ec", script)
	cmd.Dir = u.home
	cmd.Env = u.env
	cmd.WaitDelay = time.Second
	ids := &syscall.Credential{Uid: u.uid, Gid: u.uid, Groups: []uint32{projectGID}}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: ids, Unshareflags: u.unshare}
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !regexp.MustCompile(pattern).Match(out) {
		u.t.Errorf("user %d: %s: %v, want exit code %d and /%s/:\n%s", u.uid, script, err, code, pattern, out)
	}
	return string(out)
}

// runAs runs script as a user in dir, whose parents that user need not be allowed to enter.
func runAs(t *testing.T, uid int, dir, script string) (string, error) {
	const asUser = `cd "$0" && exec setpriv --reuid "$1" --regid "$1" --clear-groups sh -ec "$2"`
	return command(t, toolWait, "sh", "-c", asUser, dir, strconv.Itoa(uid), script)
}

// Each user of a mount has separate plans, although the kernel may omit the user from the request.
func TestUsersOfOneMountHaveSeparatePlans(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1})
	put(t, c, "p/train-", 2, 1<<10)
	dir := mountOn(t, c.Nodes[0], "s3://"+bucket+"/p", "--allow-other")
	program, err := os.ReadFile(c.Tools.Shardwell)
	must(t, err)
	shardwell := filepath.Join(c.Cage.Dir, "shardwell")
	must(t, os.WriteFile(shardwell, program, 0o755))
	for uid, shard := range map[int]string{1000: "train-0000", 1001: "train-0001"} {
		_, err := runAs(t, uid, dir, shardwell+" plan . --rank 7 "+shard)
		must(t, err)
	}
	const first, second = "7: 0 of 1 opened, next train-0000\n", "7: 0 of 1 opened, next train-0001\n"
	for uid, want := range map[int]string{0: first + second, 1000: first, 1001: second} {
		got, err := runAs(t, uid, dir, shardwell+" plan .")
		must(t, err)
		if got != want {
			t.Errorf("user %d sees the plans %q, want %q", uid, got, want)
		}
	}
}

// A sharedNodes is a cluster whose nodes may read the whole bucket. Alice may read and write alice/, Bob may
// only list, and the nodes do not admit Carol.
type sharedNodes struct {
	*cluster.Cluster
	alice, bob, carol *localUser
}

var userSecrets = map[string]string{"alice": "alices-secret-key-0123456789", "bob": "bobs-secret-key-0123456789"}

func startSharedNodes(t *testing.T, flags ...string) sharedNodes {
	flags = append(flags,
		"--allow-users", "61001,61002", "--allow-writable", "61001", "--allow-node-identity", "61002=s3://data/public",
		"--origin-dir", t.TempDir(), "--allow-other",
	)
	c := start(t, cluster.Options{Nodes: 2, Keeper: true, Origin: origin.Options{Users: userSecrets}, Flags: flags})
	binary, err := os.ReadFile(c.Tools.Shardwell) // the original may be out of the users' reach
	must(t, err)
	must(t, os.WriteFile(filepath.Join(c.Cage.Dir, "shardwell"), binary, 0o755))
	must(t, c.Origin.SetPolicy(t.Context(), bucket, policy(
		statement("alice", "s3:ListBucket", bucket), statement("bob", "s3:ListBucket", bucket),
		statement("alice", "s3:*", bucket+"/alice/*"))))
	s := sharedNodes{c, newLocalUser(t, c, "alice", 61001), newLocalUser(t, c, "bob", 61002),
		newLocalUser(t, c, "carol", 61003)}
	for name, u := range map[string]*localUser{"alice": s.alice, "bob": s.bob} {
		u.env = append(u.env, "AWS_ACCESS_KEY_ID="+name, "AWS_SECRET_ACCESS_KEY="+userSecrets[name])
	}
	return s
}

// SEMANTICS T12: Local users who share a node read and write with their own credentials. They can use the node's
// credentials only for URIs that the administrator has allowed. A user must own the mount point, and no other user
// can access, replace or unmount the mount.
func TestSharedNode(t *testing.T) {
	s := startSharedNodes(t)
	objects := put(t, s.Cluster, "alice/train/", 8, 1<<20+3)
	put(t, s.Cluster, "alice/other/", 1, 1000)
	for key, o := range objects {
		must(t, os.WriteFile(filepath.Join(s.alice.home, filepath.Base(key)), o.Bytes(), 0o644))
	}
	const compare = `for f in 000?; do cmp $f data/train/$f; done`
	s.Origin.Reset()
	s.alice.run(0, "mounted", "mkdir data; for rank in 1 2 3; do shardwell mount s3://data/alice data & done; wait")
	s.alice.run(0, "already mounted", "shardwell mount s3://data/alice data")
	s.alice.run(0, "8 objects", "shardwell warm data/train")
	wantOrigin(t, s.Origin, sizeOf(objects), "warm DIR")
	s.alice.run(0, "", compare)
	s.alice.run(0, "8 objects", "export SHARDWELL_CONTROL_SOCKET="+s.Nodes[1].Socket+
		"; mkdir n2; shardwell mount s3://data/alice n2; cmp 0001 n2/train/0001; shardwell warm n2/train")
	wantOrigin(t, s.Origin, sizeOf(objects), "reads on both nodes")
	s.alice.run(0, `(?s)n1.*n2.*/alice/data`, "shardwell status")

	attackMountsOfOthers(t, s)
	attackNodeIdentity(t, s)
	attackMountPoints(t, s)
	attackMountTable(t, s)

	// The mount and its owner survive a crash of the node.
	must(t, s.Nodes[0].Crash())
	must(t, s.Nodes[0].Start())
	s.alice.run(0, "", compare)
	s.alice.run(0, "/alice/data", "shardwell status")
	s.bob.run(1, "has no mount", "shardwell umount ../alice/data")

	s.alice.run(0, "", "mkdir out; shardwell mount s3://data/alice/out out --writable; cp 0000 out/saved; "+
		"shardwell umount out; shardwell mount s3://data/alice/out out --consistency=open; cmp 0000 out/saved")
	s.alice.run(1, "busy", "shardwell umount data <data/train/0000")
	s.alice.run(0, "unmounted", "shardwell umount data")
	if cage.Mounted(s.alice.home + "/data") {
		t.Error("the mount remains")
	}
}

func TestRootFollowsAdviceOnAUsersMount(t *testing.T) {
	s := startSharedNodes(t)
	project := filepath.Join(s.Cage.Dir, "project") // which Alice reaches only through a group
	must(t, os.Mkdir(project, 0o700))
	must(t, os.Chown(project, 0, projectGID))
	must(t, os.Chmod(project, 0o770))
	dir := project + "/it's $(mine)"
	s.alice.env = append(s.alice.env, "DIR="+dir)
	s.alice.run(0, "mounted", `mkdir "$DIR"; shardwell mount s3://data/alice/out "$DIR" --writable`)
	s.bob.run(1, "ask that user", "shardwell status "+project+"/it*")
	for name, want := range map[string]string{"status": "Mount: ", "sync": "has all changes"} {
		r, _ := s.Nodes[0].Command(name, dir)
		advice := regexp.MustCompile("run `(.*)`").FindStringSubmatch(r.Stderr)
		if advice == nil {
			t.Fatalf("%s gives no advice: %s", name, r.Stderr)
		}
		out, err := exec.Command("sh", "-c", advice[1]).CombinedOutput()
		if err != nil || !strings.Contains(string(out), want) {
			t.Errorf("%s: %v: %s", advice[1], err, out)
		}
	}
	_, err := s.Nodes[0].Run("umount", dir)
	must(t, err)
}

func attackMountsOfOthers(t *testing.T, s sharedNodes) {
	s.carol.run(1, "--allow-users", "mkdir m; shardwell mount s3://data/alice m")
	s.carol.run(1, "--allow-users", "shardwell status")
	s.bob.run(0, "", `test ! -w "$SHARDWELL_CONTROL_SOCKET"`) // and so cannot fill its backlog
	s.bob.run(1, "Permission denied", "cat ../alice/data/train/0000")
	s.bob.run(1, "Permission denied", "mkdir m; shardwell mount s3://data/alice m; cat m/train/0000")
	s.bob.run(1, "(?i)denied|forbidden", "shardwell warm m/other")
	s.bob.run(0, "", "shardwell umount m")
	s.bob.run(1, "mounted there", "shardwell mount s3://data/alice ../alice/data")
	s.bob.run(1, "has no mount", "shardwell umount ../alice/data")
	for _, command := range []string{"warm", "warm --pin", "warm --evict", "du", "refresh", "doctor"} {
		s.bob.run(1, "may not read", "shardwell "+command+" ../alice/data")
	}
	s.bob.run(1, "has no mount", "shardwell refresh s3://data/")
	for _, command := range []string{
		"drain", "status --dismiss all", "warm --list", "get s3://data/alice copy",
		"warm s3://data/alice --node-settings --pin=7d", "warm s3://data/alice --node-settings --evict",
	} {
		s.bob.run(1, "only root", "shardwell "+command)
	}

	// A user may warm the administrator's mount only if the user may read it.
	put(t, s.Cluster, "public/", 2, 1000)
	n := s.Nodes[0]
	s.bob.run(0, "2 objects", "shardwell warm "+mountOn(t, n, "s3://data/public"))
	s.bob.run(1, "may not read", "shardwell warm "+mountOn(t, n, "s3://data/public", "--allow-other=false"))
	s.bob.run(1, "may not read", "shardwell warm "+mountOn(t, n, "s3://data/public", "--file-mode=0440"))
	_, err := n.Run("warm", "s3://data/public", "--pin=7d")
	must(t, err)
	if out := s.bob.run(0, `"n2"`, "shardwell status --json"); strings.Contains(out, "s3://") {
		t.Errorf("status shows the data of others:\n%s", out)
	}
}

func attackNodeIdentity(t *testing.T, s sharedNodes) {
	const withoutKeys = "unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY; "
	s.bob.run(1, "node's identity", withoutKeys+"shardwell mount s3://data/alice m")
	s.bob.run(1, "node's identity", "shardwell mount s3://data/alice m --node-settings")
	s.bob.run(1, "only root may mount file://", "shardwell mount file:///etc m")
	s.bob.run(1, "--allow-node-writes", "shardwell mount s3://data/public m --node-settings --writable")
	s.bob.run(0, "1000", "shardwell mount s3://data/public m --node-settings; cat m/0001 | wc -c; shardwell umount m")
	s.bob.run(1, "--allow-writable", "shardwell mount s3://data/alice m --writable")
	s.bob.run(1, "not allowed", "shardwell mount s3://data/alice m --endpoint http://127.0.0.1:7948")
	for _, flag := range []string{"--allow-other", "--uid=0", "--proxy=http://127.0.0.1:1"} {
		s.bob.run(1, "only root", "shardwell mount s3://data/alice m "+flag)
	}

	// A credential helper runs as the user, and a process of the user renews its keys.
	keys := fmt.Sprintf(`{"Version":1,"AccessKeyId":"alice","SecretAccessKey":%q}`, userSecrets["alice"])
	must(t, os.WriteFile(s.alice.home+"/helper", []byte("#!/bin/sh\nid -u >$HOME/ran\necho '"+keys+"'\n"), 0o755))
	s.alice.run(0, "(?m)^61001$", withoutKeys+`mkdir .aws p; printf "[default]\ncredential_process=$HOME/helper\n" >.aws/config
		shardwell mount s3://data/alice p; cmp 0000 p/train/0000; cat ran; shardwell umount p
		flock shardwell-61001/*.log true`)
}

func attackMountPoints(t *testing.T, s sharedNodes) {
	victim := filepath.Join(s.Cage.Dir, "victim")
	must(t, os.MkdirAll(victim+"/m", 0o777))
	s.bob.run(1, "must own", "shardwell mount s3://data/alice "+victim)
	s.bob.run(1, "must own", "ln -s "+victim+" link; shardwell mount s3://data/alice link")
	s.bob.run(1, "must own|virtual", "shardwell mount s3://data/alice /proc/$$/fd")

	// The node reaches a directory through the user's supplementary groups.
	project := filepath.Join(s.Cage.Dir, "project")
	must(t, os.Mkdir(project, 0o700))
	must(t, os.Chown(project, 0, projectGID))
	must(t, os.Chmod(project, 0o770))
	s.bob.run(0, "unmounted", "cd "+project+"; mkdir m; shardwell mount s3://data/alice m; shardwell umount m")

	// The path changes after the node has checked it, while the node waits for the origin.
	put(t, s.Cluster, "race/", 1, 1)
	swap := sync.OnceFunc(func() { s.bob.run(0, "", "mv parent moved; ln -s "+victim+" parent") })
	s.Origin.SetFault(func(origin.Request) *origin.Fault {
		swap()
		return nil
	})
	s.bob.run(1, "cannot open it", "mkdir -p parent/m; shardwell mount s3://data/race parent/m")
	s.Origin.SetFault(nil)
	table, err := os.ReadFile("/proc/self/mountinfo")
	must(t, err)
	if bytes.Contains(table, []byte(victim)) {
		t.Error("a user has mounted on root's directory")
	}
}

func attackMountTable(t *testing.T, s sharedNodes) {
	const mount = "shardwell mount s3://data/alice "
	s.bob.run(0, "nosuid,nodev.*user_id=61002,group_id=61002,default_permissions\n",
		"mkdir -p a/m; "+mount+"a/m; grep /bob/a/m /proc/self/mountinfo")

	// A mount that the job cannot see is an error. Root can unmount for the user.
	job := *s.bob
	job.unshare = syscall.CLONE_NEWNS
	job.run(1, "private mount namespace", mount+"m")
	_, err := s.Nodes[0].Run("umount", s.bob.home+"/m")
	must(t, err)

	// A mount that was moved and then aborted has no session, but counts until the user removes it.
	s.bob.run(0, "", "mv a b")
	moved := s.bob.home + "/b/m"
	fd, err := unix.Open(moved, unix.O_PATH|unix.O_CLOEXEC, 0)
	must(t, err)
	err = unix.Unmount(moved, unix.MNT_FORCE)
	must(t, unix.Close(fd))
	if !errors.Is(err, unix.EBUSY) {
		t.Fatalf("abort %s: %v", moved, err)
	}
	s.bob.run(0, "", "for d in $(seq 63); do mkdir d$d; "+mount+"d$d; done")
	s.bob.run(1, "limit of 64 mounts", mount+"m")
	s.bob.run(0, "", "shardwell umount b/m; "+mount+"m; for d in m d*; do shardwell umount $d; done")
}
