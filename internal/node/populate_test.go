package node

import (
	"context"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/dataset/populate"
	"github.com/shardwell/shardwell/internal/dataset/rebalance"
)

// The writer's background offers are held back. The peer can then have data only if close has waited for it.
func TestCloseDoesNotWaitForPeers(t *testing.T) {
	shorttest.Skip(t)
	needMounts(t)
	origin := newOrigin(t, nil)
	peer := startCluster(t, origin.URL(), 1, nil)[0]
	cfg := testConfig(t, origin.URL())
	cfg.Name = "writer"
	cfg.Join = []string{peer.cluster.Group.Addr().String()}
	var held *populate.Populator
	writer := start(t, cfg, func(n *Node) {
		held = n.populator
		n.populator = populate.New(n.pull, n.store, 16, n.log) // runs in its place, and gets no work
		// A migration after the join would also bring files to the peer.
		n.rebalancer = rebalance.New(rebalance.Config{Pull: peer.pull, Policy: peer.policy, Store: peer.store, Logger: n.log})
		n.staging.Fsync = func(*os.File) error { return nil }
	})
	awaitMembers(t, peer, writer)
	dir := writer.mountWith(t, "s3://data/run", map[string]string{"writable": "true"})

	// The peer owns none of 40 files with a probability of 1e-12. Text would make them logs, which peers never get.
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	save := exec.CommandContext(ctx, "sh", "-ec", `for i in $(seq 40); do printf "\0" >"$0/$i"; done`, dir)
	if out, err := save.CombinedOutput(); err != nil {
		t.Fatalf("save: %v: %s", err, out)
	}
	if n := peer.bytesOnDisk(t, anyObject); n > 0 {
		t.Fatalf("close has waited for the peer to pull %d bytes", n)
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		held.Run(ctx)
	}()
	defer func() {
		cancel()
		<-done
	}()
	until(t, "the peer has pulled files", func() bool { return peer.bytesOnDisk(t, anyObject) > 0 })
}
