package e2e_test

import (
	"os"
	"testing"
	"time"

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
