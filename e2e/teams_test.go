package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// Alice pins her data, loses a part of it with a node's cache, and finally her access. Bob shares the nodes with her.
func TestTeamManagesItsOwnData(t *testing.T) {
	s := startSharedNodes(t)
	objects := put(t, s.Cluster, "alice/train/", 16, 1<<20+3)
	put(t, s.Cluster, "public/", 1, 1000)
	const mount = "mkdir -p data; shardwell mount s3://data/alice data; "
	root := func(args ...string) string {
		t.Helper()
		r, err := s.Nodes[0].Run(args...)
		must(t, err)
		return r.Stdout + r.Stderr
	}
	s.alice.run(3, "16 parts missing", mount+"shardwell warm data/train --check")
	s.alice.run(0, `pinned until .*; pins take 16 MiB of the limit`, "shardwell warm data/train --pin")
	s.alice.run(2, "30 days", "shardwell warm data/train --pin=31d")
	s.alice.run(0, "invalidated", "shardwell refresh data/train; shardwell refresh s3://data/alice/train")
	s.alice.run(0, `read "alice/train/`, "shardwell doctor")
	s.alice.run(0, `listed s3://data/alice/train`, "shardwell doctor data/train")
	s.alice.run(0, "16 MiB would be released; 1 pin would be removed", "shardwell warm data --evict --dry-run")
	s.alice.run(0, `(?s)s3://data/alice/\*\*.* 16 MiB of .* complete`, "sleep 1; shardwell du data --depth 0; shardwell umount data")

	for _, command := range []string{"du s3://data/alice", "refresh s3://data/alice", "doctor s3://data/alice"} {
		s.bob.run(1, "has no mount of", "shardwell "+command)
	}
	s.bob.run(0, "no matching pins", "shardwell warm s3://data/ --pin=0")
	s.alice.run(2, "is a pattern", "shardwell warm 's3://data/ali*' --pin=0")
	s.bob.run(1, "only root", "shardwell warm s3://data/ --pin=0 --owner 61001")
	if out := s.bob.run(0, "Nothing is cached", "shardwell du --json >du.json; shardwell du; cat du.json"); strings.Contains(out, "alice") || strings.Contains(out, "61001") {
		t.Errorf("Bob sees Alice's data:\n%s", out)
	}
	s.bob.run(1, "read s3://data/alice/", "mkdir hers; shardwell mount s3://data/alice hers; shardwell warm hers --evict")
	s.bob.run(0, "", "shardwell umount hers")
	if out := root("warm", "s3://data/alice/", "--evict"); !strings.Contains(out, "for the pin of user/61001") {
		t.Errorf("the administrator's eviction does not name the pin:\n%s", out)
	}

	for _, n := range s.Nodes {
		must(t, n.Crash())
	}
	for _, n := range s.Nodes {
		must(t, n.Start())
	}
	pinIs := func(state string) {
		t.Helper()
		const poll = "for try in $(seq 30); do shardwell du >du; grep -qE ' %s$' du && break; sleep 0.5; done; cat du"
		s.alice.run(0, " "+state+"\n", fmt.Sprintf(poll, state))
	}
	pinIs("complete")
	if out := root("du"); !strings.Contains(strings.SplitN(out, "\n\n", 2)[0], "user/61001") {
		t.Errorf("the directory has lost its user:\n%s", out)
	}
	s.Origin.Reset()
	s.alice.run(0, "16 MiB cached", mount+"shardwell warm data/train --check; shardwell umount data")
	wantOrigin(t, s.Origin, 0, "a restart")

	must(t, s.Nodes[1].Crash())
	must(t, os.RemoveAll(filepath.Join(s.Nodes[1].CacheDir, "objects")))
	must(t, s.Nodes[1].Start())
	pinIs("incomplete: .* missing")
	s.alice.run(0, "", mount)
	pinIs("complete")

	must(t, s.Origin.SetPolicy(t.Context(), bucket, policy(statement("bob", "s3:ListBucket", bucket))))
	s.alice.run(1, "list s3://data/alice/train/", "shardwell warm data/train --pin")
	s.alice.run(0, "pins removed", "shardwell umount data; shardwell warm s3://data/alice --pin=0")
	if out := root("warm", "s3://data/alice/train/*", "--evict"); !strings.Contains(out, "MiB of it from the tenants' copy") {
		t.Errorf("%d files were not evicted:\n%s", len(objects), out)
	}
}

// A new mount does not reload a pin that has outgrown the cache, and the log says why.
func TestTeamPinThatNoLongerFitsIsNotReloaded(t *testing.T) {
	s := startSharedNodes(t)
	put(t, s.Cluster, "alice/train/", 10, 30<<20)
	const mount = "mkdir -p data; shardwell mount s3://data/alice data; "
	s.alice.run(0, "pinned until", mount+"shardwell warm data/train --pin; shardwell umount data")
	n := s.Nodes[0]
	must(t, s.Nodes[1].Stop())
	must(t, n.Stop())
	must(t, os.RemoveAll(filepath.Join(n.CacheDir, "objects")))
	n.CacheSize = "256Mi"
	must(t, n.Launch())
	s.Origin.Reset()
	s.alice.run(0, "mounted", "for try in $(seq 30); do shardwell du && break; sleep 0.5; done; "+mount)
	eventually(t, 30*time.Second, "the reason", func() (bool, string) {
		log := n.Proc.Output()
		return strings.Contains(log, "the pins of all users no longer fit"), log
	})
	wantOrigin(t, s.Origin, 0, "a new mount")
}
