//go:build upgrade

package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A node of the earlier version loads its part of a user's pin, and keeps it when the administrator evicts.
func TestRollingUpgradeHonorsAUsersPin(t *testing.T) {
	s := startSharedNodes(t)
	put(t, s.Cluster, "alice/train/", 16, 1<<20)
	earlier := s.Nodes[1]
	must(t, earlier.Stop())
	earlier.Binary = earlierBinary(t)
	must(t, earlier.Start())
	waitFor(t, "the earlier node has joined", func() bool {
		r, _ := s.Nodes[0].Run("status")
		return strings.Count(r.Stdout, " alive ") == 2
	})
	s.alice.run(0, "pinned until", "mkdir data; shardwell mount s3://data/alice data; shardwell warm data --pin")
	_, err := earlier.Run("warm", "s3://data/alice/", "--evict")
	must(t, err)
	s.alice.run(0, "16 MiB cached", "shardwell warm data --check")
	s.alice.run(0, "pins removed", "shardwell du data; shardwell warm data --evict; shardwell umount data")
}

// A cluster of the earlier version is upgraded, rolled back and upgraded again while it is in use. With every mix of
// versions, a lock excludes the other node, a pending save is readable, and pinned data is cached.
func TestRollingUpgradeAndRollbackWhileInUse(t *testing.T) {
	earlier := earlierBinary(t)
	c := start(t, cluster.Options{
		Nodes: 2, Keeper: true, Binary: earlier, Origin: origin.Options{Users: userSecrets},
		Flags: []string{"--allow-users", "*"},
	})
	must(t, c.Origin.SetPolicy(t.Context(), bucket, policy(
		statement("alice", "s3:ListBucket", bucket), statement("alice", "s3:*", bucket+"/*"))))
	alice := newLocalUser(t, c, "alice", 61001)
	colleague := newLocalUser(t, c, "colleague", 61002)
	for _, u := range []*localUser{alice, colleague} {
		u.env = append(u.env, "AWS_ACCESS_KEY_ID=alice", "AWS_SECRET_ACCESS_KEY="+userSecrets["alice"])
	}
	installCommand(t, c, earlier)

	put(t, c, "team/own/", 8, 1<<20)
	put(t, c, "team/shared/", 8, 1<<20)
	alice.run(0, "pinned until", "mkdir data; shardwell mount s3://data/team data; shardwell warm data/own --pin")
	pinned := []string{"data/own"}

	locked := newWriteTest(t, c)
	holder := locked.console(locked.a)
	holder.do(`f = open("state", "w"); flock(f, LOCK_EX); f.write("start"); f.flush(); os.fsync(f.fileno())`)
	state := "start"

	outputs := mount(t, c, bucketURI+"out", "--writable", peerDurability)
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpOther && strings.HasPrefix(r.Key, "out/pending") {
			return &origin.Fault{Status: 500}
		}
		return nil
	})
	pending := make(map[string]string)
	savePending := func(n *cluster.Node) {
		name := fmt.Sprint("pending", len(pending))
		pending[name] = randomText(600<<10 + len(pending))
		must(t, os.WriteFile(outputs[n]+"/"+name, []byte(pending[name]), 0o644))
	}
	check := func() {
		t.Helper()
		rival := locked.console(locked.b)
		rival.expect("EAGAIN", `flock(open("state", "a"), LOCK_EX|LOCK_NB)`)
		rival.kill()
		holder.do(`f.write("+"); f.flush(); os.fsync(f.fileno())`)
		state += "+"
		locked.want("state", state)
		for name, want := range pending {
			for n, dir := range outputs {
				got, err := os.ReadFile(dir + "/" + name)
				if err != nil || string(got) != want {
					t.Errorf("%s read %d bytes of %s: %v", n.Name, len(got), name, err)
				}
			}
		}
		for _, dir := range pinned {
			alice.run(0, "8.0 MiB cached", "shardwell warm --check "+dir)
		}
	}
	replaceDaemons := func(binary string, flags ...string) {
		for _, n := range c.Nodes {
			t.Logf("starting %s on %s", binary, n.Name)
			savePending(n)
			must(t, n.Stop())
			n.Binary = binary
			n.SetFlags(flags...)
			must(t, n.Start())
			must(t, c.WaitMembers(len(c.Nodes)))
			if n == c.Nodes[0] {
				installCommand(t, c, binary)
			}
			check()
		}
	}

	withTeam := []string{"--team", fmt.Sprint(projectGID)}
	replaceDaemons(c.Tools.Shardwell, withTeam...)
	alice.run(0, "pinned until", "shardwell warm data/shared --pin")
	pinned = append(pinned, "data/shared")

	replaceDaemons(earlier)
	_, err := c.Nodes[1].Run("warm", bucketURI+"team/", "--evict") // which spares the data of pins
	must(t, err)
	check()
	c.Origin.SetFault(nil)
	waitFor(t, "the pending saves are uploaded", func() bool {
		_, err := c.Nodes[1].Command("sync", outputs[c.Nodes[1]])
		return err == nil
	})
	uploaded := locked
	uploaded.prefix = "out/"
	for name, want := range pending {
		if uploaded.stored(name) != want {
			t.Errorf("%s has not reached the bucket", name)
		}
	}

	replaceDaemons(c.Tools.Shardwell, withTeam...)
	colleague.run(0, "no matching pins", "shardwell warm s3://data/team/own --pin=0")
	colleague.run(0, "pins? removed", "shardwell warm s3://data/team/shared --pin=0")
	alice.run(0, "pins? removed", "shardwell warm data/own --pin=0")
	holder.do(`f.close()`)
	locked.console(locked.b).do(`flock(open("state", "a"), LOCK_EX)`)
}

// installCommand makes binary the shardwell command of the local users.
func installCommand(t *testing.T, c *cluster.Cluster, binary string) {
	program, err := os.ReadFile(binary)
	must(t, err)
	must(t, os.WriteFile(filepath.Join(c.Cage.Dir, "shardwell"), program, 0o755))
}
