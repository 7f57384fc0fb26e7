package e2e_test

import (
	"os"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// SEMANTICS D51: A renamed file keeps its modification time, and `touch` renews that of a file of up to 1 MiB, on all
// writable mounts.
func testTimesAcrossNodes(w writeTest) {
	timeOf := func(name string) time.Time {
		info, err := os.Stat(w.b + name)
		w.ok(err)
		w.sync()
		return info.ModTime()
	}
	w.save(w.a+"old", "checkpoint")
	w.save(w.a+"heartbeat", "")
	saved, beat := timeOf("old"), timeOf("heartbeat")
	time.Sleep(2100 * time.Millisecond) // origins round times to seconds
	w.ok(w.shell("mkdir d && mv old d/moved && mv d e && touch heartbeat"))
	if moved := timeOf("e/moved"); moved.Sub(saved).Abs() >= time.Second {
		w.Errorf("the time was %v before the renames, and is %v", saved, moved)
	}
	if now := timeOf("heartbeat"); now.Sub(beat) < time.Second {
		w.Errorf("the time was %v before touch, and is %v", beat, now)
	}
}

// SEMANTICS D52: In a directory origin, a file or directory gives others no permission to read that its program has
// withheld.
func TestDirectoryOriginKeepsPrivateModes(t *testing.T) {
	shared := t.TempDir()
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-dir", shared}})
	for name, flags := range map[string][]string{"bucket": {"--writable"}, "peer": {"--writable", peerDurability}} {
		t.Run(name, func(t *testing.T) {
			w := writeTest{T: t, c: c, a: mountOn(t, c.Nodes[0], "file://"+shared+"/"+name, flags...)}
			w.ok(w.shell(`set -e; umask 022; echo 1 >public; echo 1 >later; chmod 600 later
umask 077; echo 1 >token; head -c 1M /dev/zero >large; echo 1 >temp; mv temp renamed; mkdir private`))
			_, err := c.Nodes[0].Command("sync", w.a)
			w.ok(err)
			for file, want := range map[string]os.FileMode{
				"public": 0o644, "later": 0o600, "token": 0o600, "large": 0o600, "renamed": 0o600, "private": 0o700,
			} {
				info, err := os.Stat(shared + "/" + name + "/" + file)
				w.ok(err)
				if info.Mode().Perm() != want {
					t.Errorf("%s has mode %o, want %o", file, info.Mode().Perm(), want)
				}
			}
		})
	}
}

// The oracle is the same script in a local directory. Both start with files of several modes.
func TestDirectoryOriginGetsTheModesOfALocalDisk(t *testing.T) {
	const existing = `set -e; umask 022; cd "$0"
mkdir -p old/private old/team src/sub src/hidden
for f in old/private/token old/token old/run.sh old/notes src/sub/f src/tool src/key edited closed; do echo a >$f; done
for f in saved moved rewritten revealed group; do echo a >$f; done
chmod 700 old/private src/hidden; chmod 2775 old/team; chmod 664 old/notes; chmod 666 closed
chmod 600 old/token src/key edited saved moved rewritten revealed; chmod 640 group; chmod 755 old/run.sh src/tool
mkdir acl; python3 -c 'import os, struct
entries = [(1, 7, -1), (2, 7, 1000), (4, 5, -1), (16, 7, -1), (32, 5, -1)]
os.setxattr("acl", "system.posix_acl_default", b"\2\0\0\0" + b"".join(struct.pack("<HHi", *e) for e in entries))'`
	const script = `set -e; umask 022; cd "$0"
rsync -a "$1/" rsync; cp -a "$1" copy; mkdir tar; tar c -C "$1" . | tar x -C tar; install -m 644 "$1/key" installed
mv "$(mktemp -d -p .)" published; chmod 755 published
(umask 077; mkdir opened; echo a >opened/f); chmod -R go+rX opened
chmod -R u+w old; chmod 600 closed; sed -i s/a/b/ edited; echo a >acl/f
mkdir -m 700 acl/team; chmod 775 acl/team; install -m 664 "$1/key" acl/notes
cp old/token token; cp group group2; cp -r old/private private; rsync -a old/private/ synced; chmod 644 revealed
mv saved saved~; cp saved~ saved; mv moved moved2; cp moved2 moved3; echo b >rewritten; cp rewritten rewritten2`
	shared := t.TempDir()
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-dir", shared}})
	run := func(t *testing.T, args ...string) string {
		out, err := command(t, toolWait, "bash", append([]string{"-c"}, args...)...)
		must(t, err)
		return out
	}
	// The node can delete one of its hidden files while find runs.
	const modes = `cd "$0"
find . -ignore_readdir_race -mindepth 1 -name '.shardwell*' -prune -o -printf '%p %m\n' | sort`
	local := t.TempDir()
	run(t, existing, local)
	run(t, script, local, local+"/src")
	want := run(t, modes, local)
	for name, flags := range map[string][]string{"bucket": {"--writable"}, "peer": {"--writable", peerDurability}} {
		t.Run(name, func(t *testing.T) {
			origin := shared + "/" + name
			must(t, os.Mkdir(origin, 0o755))
			run(t, existing, origin)
			dir := mountOn(t, c.Nodes[0], "file://"+origin, flags...)
			run(t, script, dir, local+"/src")
			_, err := c.Nodes[0].Command("sync", dir)
			must(t, err)
			if got := run(t, modes, origin); got != want {
				t.Errorf("the origin has the modes\n%s\nwant\n%s", got, want)
			}
		})
	}
}

// With peer durability, the second node gets the mode from the journal until the upload ends.
func TestPrivateFilesOnASecondNode(t *testing.T) {
	shared := reachableDir(t)
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-dir", shared}})
	for name, flags := range map[string][]string{"bucket": {"--writable"}, "peer": {"--writable", peerDurability}} {
		t.Run(name, func(t *testing.T) {
			origin := shared + "/" + name
			volumeFlags := append([]string{"--allow-other", "--file-mode=0666", "--dir-mode=0777"}, flags...)
			first := mountOn(t, c.Nodes[0], "file://"+origin, volumeFlags...)
			volume := mountOn(t, c.Nodes[1], "file://"+origin, volumeFlags...)
			own := mountOn(t, c.Nodes[1], "file://"+origin, flags...)
			_, err := runAs(t, 1000, first, `umask 077; mkdir dir; for f in key dir/f $(seq 20); do echo a >$f; done`)
			must(t, err)
			_, err = runAs(t, 0, own, `umask 022; cp key copy; cp -r dir dir2`)
			must(t, err)

			const reads, isRefused = `cat $(seq 20) key dir/f`, `for f in $(seq 20) key dir/f; do cat $f && exit 1; done; :`
			var users errgroup.Group
			for uid, script := range map[int]string{0: reads, 1000: reads, 1001: isRefused, 1002: isRefused} {
				users.Go(func() error {
					_, err := runAs(t, uid, volume, script)
					return err
				})
			}
			must(t, users.Wait())

			_, err = c.Nodes[1].Command("sync", own)
			must(t, err)
			for file, want := range map[string]os.FileMode{"key": 0o600, "copy": 0o600, "dir2": 0o700} {
				info, err := os.Stat(origin + "/" + file)
				must(t, err)
				if info.Mode().Perm() != want {
					t.Errorf("%s has mode %o, want %o", file, info.Mode().Perm(), want)
				}
			}
		})
	}
}
