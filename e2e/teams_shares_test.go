package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// startUsers starts two nodes of 64 MiB, and returns users who may read the whole bucket. They alternate between the
// nodes, and all are in the group projectGID.
func startUsers(t *testing.T, count int, flags ...string) (*cluster.Cluster, []*localUser) {
	c := start(t, cluster.Options{
		Nodes: 2, CacheSize: "64Mi", Origin: origin.Options{Users: userSecrets},
		Flags: append(flags, "--allow-users", "*"),
	})
	binary, err := os.ReadFile(c.Tools.Shardwell) // the original may be out of the users' reach
	must(t, err)
	must(t, os.WriteFile(filepath.Join(c.Cage.Dir, "shardwell"), binary, 0o755))
	must(t, c.Origin.SetPolicy(t.Context(), bucket, policy(
		statement("alice", "s3:ListBucket", bucket), statement("alice", "s3:*", bucket+"/*"))))
	var users []*localUser
	for i := range count {
		u := newLocalUser(t, c, fmt.Sprint("user", i), uint32(61001+i))
		u.env = append(u.env, "AWS_ACCESS_KEY_ID=alice", "AWS_SECRET_ACCESS_KEY="+userSecrets["alice"],
			"SHARDWELL_CONTROL_SOCKET="+c.Nodes[i%2].Socket)
		users = append(users, u)
	}
	return c, users
}

func mountScript(prefix string) string {
	return "mkdir -p data; shardwell mount s3://data/" + prefix + " data --consistency open; "
}

// A pin takes its room from the user who has filled the cache, although the data of a modest user is older.
func TestPinWithinItsLimitMakesRoom(t *testing.T) {
	c, users := startUsers(t, 3)
	modest, greedy, pinner := users[0], users[1], users[2]
	put(t, c, "modest/", 12, 1<<20)
	put(t, c, "greedy/", 140, 1<<20)
	put(t, c, "pinned/", 18, 1<<20)
	modest.run(0, "", mountScript("modest")+"shardwell warm data")
	greedy.run(0, "", mountScript("greedy")+"cat data/* >/dev/null")

	pinner.run(0, "Nothing is cached", "shardwell du")
	pinner.run(0, `0 B of \d+ MiB used`, "shardwell du")
	pinner.run(1, "does not fit", mountScript("pinned")+"shardwell warm data --dry-run")
	pinner.run(0, "(?s)18 objects.*NODE", "shardwell warm data --pin --dry-run")
	pinner.run(3, "not pinned; pins take 0 B", "shardwell warm data --check")
	pinner.run(1, "give the directory", "shardwell warm s3://data/pinned --pin")
	pinner.run(0, "18 MiB of 18 MiB cached", "shardwell warm data --pin")
	modest.run(0, "12 MiB cached", "shardwell warm data --check")

	modest.run(0, "1 object, .* released", "shardwell warm data/0003 --evict")
	modest.run(3, "1 part missing", "shardwell warm data --check")
	pinner.run(0, "kept .* for the pin of", "shardwell warm data/0003 --evict")
	pinner.run(0, "18 MiB cached", "shardwell warm data --check")
}

func TestPinsThatGrowKeepToTheTotal(t *testing.T) {
	c, users := startUsers(t, 5)
	for i, u := range users {
		put(t, c, fmt.Sprintf("u%d/first-", i), 1, 1000)
		u.run(0, "pinned until", mountScript(fmt.Sprint("u", i))+"shardwell warm data --pin")
	}
	time.Sleep(time.Second) // the resolution of modification times
	for i, u := range users {
		put(t, c, fmt.Sprintf("u%d/later-", i), 20, 1<<20)
		u.run(0, "", "shardwell refresh data; cat data/* >/dev/null; shardwell umount data")
	}
	put(t, c, "admin/", 16, 1<<20)
	_, err := c.Nodes[0].Run("warm", "--pin", bucketURI+"admin/")
	must(t, err)
	for i, u := range users {
		out := u.run(0, "", mountScript(fmt.Sprint("u", i))+"shardwell warm data --check || true")
		if strings.Contains(out, "first-") {
			t.Errorf("user %d has lost the file that was admitted:\n%s", i, out)
		}
	}
}

func TestTeamSharesItsPins(t *testing.T) {
	const password = "a password of some length"
	file := filepath.Join(t.TempDir(), "password")
	must(t, os.WriteFile(file, []byte(password), 0o600))
	c, users := startUsers(t, 2, "--team", fmt.Sprint(projectGID, "=25"), "--console-password-file", file)
	put(t, c, "team/train/", 16, 1<<20)
	put(t, c, "team/val/", 4, 1<<20)
	put(t, c, "other/", 16, 1<<20)
	users[0].run(0, "pins take 16 MiB", mountScript("team")+"shardwell warm data/train --pin")
	users[1].run(0, "pins take 20 MiB", mountScript("team")+"shardwell warm data --pin")
	users[1].run(1, "group/61000 has .* left", "mkdir o; shardwell mount s3://data/other o; shardwell warm o --pin")

	time.Sleep(time.Second) // each new mount reloads the team's pins, which must not find the new file
	for _, n := range c.Nodes {
		waitFor(t, "the reloads have ended", func() bool {
			metrics, err := n.Metrics()
			return err == nil && metrics.Sum("shardwell_warmups") == 0
		})
	}
	put(t, c, "team/val/new-", 1, 1<<20)
	users[0].run(0, `(?s)group/61000 .* 21 MiB of .*s3://data/team/ .*incomplete: 1.0 MiB missing`, "sleep 1; shardwell du")
	users[0].run(3, "the pin is incomplete; pins take 21 MiB", "shardwell warm data --check")
	var fetched float64
	for _, n := range c.Nodes {
		metrics, err := n.MetricsWith(password)
		must(t, err)
		fetched += metrics.Sum("shardwell_warmup_fetched_bytes_total")
		if used := metrics.Sum("shardwell_pin_used_bytes"); int(used)>>20 != 21 {
			t.Errorf("the metrics of %s show %v pinned bytes", n.Name, used)
		}
	}
	if fetched < 20<<20 {
		t.Errorf("the metrics show %v fetched bytes", fetched)
	}

	_, err := c.AddNode()
	must(t, err)
	must(t, c.WaitMembers(3))
	users[0].run(0, "", `limit=$(shardwell warm data --check 2>&1 | sed -n 's/.*the limit of //p'); shardwell du | grep "of $limit used"`)
	users[1].run(0, "pins removed", "shardwell warm s3://data/team/train --pin=0")
	users[0].run(0, "pins removed", "shardwell warm data --pin=0")
}

// After a node has left, the rest of a pin that nobody reads gives way to a job.
func TestPinThatNoLongerFitsGivesWayToAJob(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, CacheSize: "256Mi", Flags: []string{"--restart-grace", "1s", "--memory", "64Mi"}})
	put(t, c, "pinned/", 26, 10<<20)
	objects := put(t, c, "job/", 25, 4<<20)
	_, err := c.Nodes[0].Run("warm", "--pin", bucketURI+"pinned/")
	must(t, err)
	must(t, c.Nodes[1].Stop())
	n := c.Nodes[0]
	var restored float64
	waitFor(t, "the remaining node has reloaded what it may", func() bool {
		time.Sleep(time.Second)
		metrics, err := n.Metrics()
		must(t, err)
		before := restored
		restored = metrics.Sum("shardwell_pin_restored_bytes_total")
		return restored == before && metrics.Sum("shardwell_ring_members") == 1 &&
			metrics.Sum("shardwell_disk_used_bytes") >= 160<<20
	})
	// The second epoch makes the room.
	for epoch := 1; epoch <= 4; epoch++ {
		c.Origin.Reset()
		dir := mountOn(t, n, bucketURI+"job/") // a new mount has nothing in the page cache
		must(t, readAll(map[*cluster.Node]string{n: dir}, "job/", objects))
		if epoch >= 3 {
			wantOrigin(t, c.Origin, 0, fmt.Sprint("epoch ", epoch))
		}
	}
}
