package e2e_test

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// wantFindings runs doctor on n until its output matches every pattern.
func wantFindings(t *testing.T, n *cluster.Node, args []string, patterns ...string) {
	t.Helper()
	eventually(t, toolWait, "findings of doctor", func() (bool, string) {
		r, _ := n.Run(append([]string{"doctor"}, args...)...) // failures are expected
		for _, pattern := range patterns {
			if !regexp.MustCompile("(?m)^" + pattern).MatchString(r.Stdout) {
				return false, fmt.Sprintf("no /%s/ in:\n%s%s", pattern, r.Stdout, r.Stderr)
			}
		}
		t.Log(r.Stdout)
		return true, ""
	})
}

// doctor on one healthy node names the faults of other nodes and of the network.
func TestDoctorChecksTheCluster(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2})
	put(t, c, "d/", 1, 1000)
	uri := []string{bucketURI + "d"}
	n1, n2 := c.Nodes[0], c.Nodes[1]
	wantFindings(t, n1, uri, "ok +peers", "ok +cluster +all 2 members", "ok +endpoint", "0 failures")
	run := func(args ...string) {
		_, err := command(t, toolWait, args[0], args[1:]...)
		must(t, err)
	}
	add := func(prepare func(*cluster.Node), flags ...string) {
		n, err := c.NewNode(flags...)
		must(t, err)
		prepare(n)
		must(t, n.Start())
	}

	// n3 and n4 send jumbo frames to each other, and the switch drops them. Their paths to n1 work.
	jumbo := func(n *cluster.Node) {
		run("ip", "-n", n.Host.NS, "link", "set", "eth0", "mtu", "9000", "gso_max_segs", "1")
		run("ip", "-n", strings.TrimSuffix(n.Host.NS, n.Name)+"br", "link", "set", "p-"+n.Name, "mtu", "5000")
	}
	add(jumbo, "--endpoint", strings.Replace(c.Origin.Endpoint(), c.Origin.Host.IP, "[::ffff:"+c.Origin.Host.IP+"]", 1))
	add(func(n *cluster.Node) {
		jumbo(n)
		n.SetWrapper("env", "AWS_SECRET_ACCESS_KEY=wrong")
	})
	must(t, c.WaitMembers(4))
	wantFindings(t, c.Nodes[2], nil, "FAIL +mtu .*n4")
	otherSecret := c.SecretFile + ".other"
	must(t, os.WriteFile(otherSecret, []byte(strings.Repeat("0123456789abcdef", 4)), 0o600))
	add(func(*cluster.Node) {}, "--secret-file", otherSecret,
		"--endpoint", strings.Replace(c.Origin.Endpoint(), "http:", "https:", 1))
	stranger := c.Nodes[4]
	run("ip", "netns", "exec", n2.Host.NS, "nft", "add table inet t; "+
		"add chain inet t in { type filter hook input priority 0; }; "+
		"add rule inet t in ip saddr "+n1.Host.IP+" udp dport 7946 drop")

	wantFindings(t, n1, uri,
		`FAIL +settings +endpoint is .* on n1, n2, n4, but .*ffff.* on n3`,
		`WARN +settings +MTU is "1500" on n1, n2, but "9000" on n3, n4`,
		`WARN +settings +credentials .* on n4$`,
		`FAIL +list +on n4: `,
		`FAIL +udp .*n2`,
		`WARN +strangers .*`+stranger.Host.IP)
	wantFindings(t, stranger, nil, `FAIL +endpoint .*\n.*responds at `+c.Origin.Endpoint())
}
