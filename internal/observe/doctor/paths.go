package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/internal/observe/doctor/doctorpb"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/transfer"
)

// fullSizeBytes fills several packets at the largest MTU, which is 64 KiB.
const fullSizeBytes = 256 << 10

// Gossip is the part of [member.Group] that the checks use.
type Gossip interface {
	RespondsOverUDP(ctx context.Context, id string) bool
	LastStranger() (member.Stranger, bool)
}

// Blocks is the part of [transfer.Client] that the checks use.
type Blocks interface {
	FetchGenerated(ctx context.Context, to transfer.Target, size int64, deliver chunk.Deliver) error
}

// A path holds the results of using each protocol with one peer.
type path struct {
	peer        *report.Member
	udp         bool  // a gossip ping was answered
	callErr     error // of a small RPC
	blocksErr   error // of a transfer in full-sized packets
	accepts     bool  // the peer port accepts TCP connections; tested only after a failure
	clockOffset time.Duration
}

func (n Node) probePath(ctx context.Context, peer *report.Member) path {
	p := path{peer: peer}
	limited, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() { p.udp = n.Gossip.RespondsOverUDP(limited, peer.Id) })
	wg.Go(func() {
		size := min(fullSizeBytes, int64(n.Config.ChunkSize))
		p.blocksErr = n.Blocks.FetchGenerated(limited, blockTarget(peer), size, func(chunk.Block) error { return nil })
	})
	start := time.Now()
	client := doctorpb.NewProbeClient(n.Endpoint.Conn(peer.Id))
	resp, err := client.Time(ctx, &doctorpb.TimeRequest{}, rpc.Timeout(probeTimeout))
	p.callErr = err
	if err == nil {
		remote := resp.GetNow().AsTime()
		p.clockOffset = max(start.Sub(remote), time.Until(remote)) // a lower bound, whatever the latency
	}
	wg.Wait()
	if p.callErr != nil || p.blocksErr != nil {
		conn, err := transfer.DialTCP(ctx, peer.Address)
		p.accepts = err == nil
		if p.accepts {
			_ = conn.Close()
		}
	}
	return p
}

func blockTarget(m *report.Member) transfer.Target { return transfer.Target{ID: m.Id, Addr: m.Address} }

// dropsLargePackets reports whether a running peer receives small packets on its peer port while a
// transfer hangs. A TLS handshake can be large enough to hang, too.
func (p path) dropsLargePackets() bool {
	_, refused := errors.AsType[*transfer.RemoteError](p.blocksErr)
	netErr, _ := errors.AsType[net.Error](p.blocksErr)
	hangs := !refused && netErr != nil && netErr.Timeout()
	return hangs && p.accepts && (p.udp || p.callErr == nil)
}

func (p path) isUnreachable() bool {
	return (p.callErr != nil || p.blocksErr != nil) && !p.dropsLargePackets()
}

// checkPaths uses every protocol with each of the peers, and compares their clocks with the local one.
func (n Node) checkPaths(ctx context.Context, r *checklist, peers []*report.Member) {
	if len(peers) == 0 {
		r.skip("peers", "no other live members")
		return
	}
	paths := make([]path, len(peers))
	var wg sync.WaitGroup
	for i, peer := range peers {
		wg.Go(func() { paths[i] = n.probePath(ctx, peer) })
	}
	wg.Wait()
	before := len(*r)
	// describe counts the paths that have a fault, and returns the first.
	describe := func(has func(path) bool) (which string, first path, found bool) {
		faulty := slices.DeleteFunc(slices.Clone(paths), func(p path) bool { return !has(p) })
		if len(faulty) == 0 {
			return "", path{}, false
		}
		first = faulty[0]
		return fmt.Sprintf("%d of %d probed peers, including %s at %s", len(faulty), len(paths), first.peer.Name,
			first.peer.Address), first, true
	}
	if which, p, found := describe(path.isUnreachable); found {
		r.fail("peers", "cannot reach %s: %v", which, cmp.Or(p.callErr, p.blocksErr)).
			fix("allow the peer port through firewalls, and check --peer-bind and --advertise on that node")
	}
	if which, _, found := describe(path.dropsLargePackets); found {
		r.fail("mtu", "small packets arrive, but full-sized ones do not, from %s", which).
			fix("give both nodes and every switch between them the same MTU; if ping -M do -s SIZE passes at full " +
				"size, that node's link or --max-upload is saturated")
	}
	if which, _, found := describe(func(p path) bool { return !p.udp && !p.isUnreachable() }); found {
		r.fail("udp", "TCP works, but gossip over UDP does not, with %s", which).
			fix("allow UDP on the port of --bind in both directions; without it, membership changes spread slowly")
	}
	if len(*r) == before {
		r.ok("peers", "%d of %[1]d probed peers responded over UDP and sent full-sized packets", len(peers))
	}
	if which, p, found := describe(func(p path) bool { return p.clockOffset > maxClockOffset }); found {
		r.fail("clock", "differs from %s, by %v", which, p.clockOffset.Round(time.Second)).fix(syncClock)
	}
}

// neighbors returns the live members before and after this one in the order of their IDs. If every member
// probes its neighbors, each is tested as a sender and as a receiver.
func (n Node) neighbors() []*report.Member {
	peers := n.samplePeers(len(n.Status.Members))
	if len(peers) <= 2 {
		return peers
	}
	slices.SortFunc(peers, func(a, b *report.Member) int { return strings.Compare(a.Id, b.Id) })
	next, _ := slices.BinarySearchFunc(peers, n.Status.Id, func(m *report.Member, id string) int {
		return strings.Compare(m.Id, id)
	})
	return []*report.Member{peers[(next+len(peers)-1)%len(peers)], peers[next%len(peers)]}
}

// checkStrangers reports a host that has tried to join with another secret.
func (n Node) checkStrangers(_ context.Context, r *checklist) {
	if s, ok := n.Gossip.LastStranger(); ok {
		r.warn("strangers", "%s tried to join with a different secret or certificate %v ago", s.Addr,
			time.Since(s.Last).Round(time.Second)).
			fix("give that node this cluster's --secret-file and --peer-tls-dir; doctor shows the fingerprint on both")
	}
}
