package cluster

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/origin"
)

// Options configures a Cluster.
type Options struct {
	Nodes  int            // number of nodes that Start launches
	Origin origin.Options // Start sets Origin.Bin
	// OriginLink and NodeLink limit the hosts' bandwidth. A zero rate means unlimited.
	OriginLink, NodeLink cage.Link
	CacheSize            string   // size of each cache directory, such as "4Gi"; "" for the default
	CacheSizes           []string // overrides CacheSize by node index
	Weights              []int    // by node index; the default weight if missing
	Zones                []string // by node index; no zone if missing
	Flags                []string // extra flags for every node
	Env                  []string // extra environment variables for every node
	Build                string   // replaces Tools.Shardwell, for nodes and commands; "" keeps it
	Binary               string   // the nodes' initial program; "" for Tools.Shardwell
	Keeper               bool     // run a keeper with each node
	Cgroup               string   // cgroup directory for the nodes; "" to inherit
}

// A Cluster is a set of node processes and their origin.
type Cluster struct {
	Tools  Tools
	Cage   *cage.Cage
	Origin *origin.Origin
	Nodes  []*Node // in start order, including stopped nodes

	SecretFile string // path of the cluster secret

	opts Options
}

// Start creates the network, the origin and the nodes, and waits for membership to converge. The
// caller must close a non-nil Cluster, even if Start also returns an error.
func Start(opts Options) (*Cluster, error) {
	tools, err := Prepare()
	if err != nil {
		return nil, err
	}
	tools.Shardwell = cmp.Or(opts.Build, tools.Shardwell)
	c := &Cluster{Tools: tools, opts: opts}
	c.Cage, err = cage.New()
	if err != nil {
		return nil, err
	}
	c.Cage.KeepDir = os.Getenv("E2E_KEEP") != ""
	opts.Origin.Bin = tools.Versitygw
	c.Origin, err = origin.Start(c.Cage, opts.Origin)
	if err != nil {
		return c, err
	}
	if opts.OriginLink.RateMbit > 0 {
		if err := c.Origin.Host.Shape(opts.OriginLink); err != nil {
			return c, err
		}
	}
	c.SecretFile = filepath.Join(c.Cage.Dir, "secret")
	random := make([]byte, 32)
	_, _ = rand.Read(random) // never fails
	if err := os.WriteFile(c.SecretFile, []byte(hex.EncodeToString(random)+"\n"), 0o600); err != nil {
		return c, err
	}
	for range opts.Nodes {
		if _, err := c.AddNode(); err != nil {
			return c, err
		}
	}
	return c, c.WaitMembers(opts.Nodes)
}

// Close unmounts, stops all processes and removes the cluster's files.
func (c *Cluster) Close() error {
	var errs []error
	for _, n := range c.Nodes {
		for _, dir := range n.mounts {
			errs = append(errs, cage.Detach(dir))
		}
	}
	errs = append(errs, c.Cage.Close())
	if c.Origin != nil {
		errs = append(errs, c.Origin.Close())
	}
	return errors.Join(errs...)
}

// Logs returns the last lines of every process's log.
func (c *Cluster) Logs(lines int) string {
	paths, _ := filepath.Glob(filepath.Join(c.Cage.Dir, "*.log"))
	var b strings.Builder
	for _, p := range paths {
		data, _ := os.ReadFile(p)
		all := strings.Split(strings.TrimRight(string(data), "\n"), "\n")
		fmt.Fprintf(&b, "--- %s\n%s\n", filepath.Base(p), strings.Join(all[max(0, len(all)-lines):], "\n"))
	}
	return b.String()
}

const (
	membersWait = 60 * time.Second
	pollEvery   = 50 * time.Millisecond
)

// WaitMembers waits until every running node reports exactly n live members and its ring contains
// every node that should own data.
func (c *Cluster) WaitMembers(n int) error {
	deadline := time.Now().Add(membersWait)
	for {
		message := ""
		for _, node := range c.Nodes {
			if !node.Running() {
				continue
			}
			s, err := node.Status()
			if err != nil {
				message = fmt.Sprintf("%s: %v", node.Name, err)
				break
			}
			if alive, owners := s.Alive(), s.Owners(); alive != n || owners != c.owners() {
				message = fmt.Sprintf("%s sees %d members alive, %d owners: %+v", node.Name, alive, owners, s.Members)
				break
			}
		}
		if message == "" {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("cluster: membership did not converge to %d after %v: %s", n, membersWait, message)
		}
		time.Sleep(pollEvery)
	}
}

// owners returns the number of running nodes that should own data.
func (c *Cluster) owners() int {
	count := 0
	for _, n := range c.Nodes {
		if n.Running() && !slices.Contains(n.flags, "--no-owner") {
			count++
		}
	}
	return count
}

// Bytes returns the sum of the byte counters of all running nodes.
func (c *Cluster) Bytes() (Bytes, error) {
	var sum Bytes
	for _, n := range c.Nodes {
		if !n.Running() {
			continue
		}
		s, err := n.Status()
		if err != nil {
			return sum, err
		}
		sum.Origin += s.Bytes.Origin
		sum.Peer += s.Bytes.Peer
		sum.Disk += s.Bytes.Disk
		sum.Memory += s.Bytes.Memory
		sum.PassthroughOpens += s.Bytes.PassthroughOpens
		sum.SentToPeers += s.Bytes.SentToPeers
		sum.FetchedFromOrigin += s.Bytes.FetchedFromOrigin
		sum.CrossZone += s.Bytes.CrossZone
		sum.FetchedFromPeers += s.Bytes.FetchedFromPeers
	}
	return sum, nil
}
