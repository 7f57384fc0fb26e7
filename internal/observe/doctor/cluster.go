package doctor

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/observe/doctor/doctorpb"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// maxProbedPeers keeps the cost of a diagnosis independent of the cluster size.
	maxProbedPeers = 32
	probeTimeout   = 5 * time.Second
	// maxClockOffset is far above the error of NTP and far below the lifetime of leases and pins.
	maxClockOffset = 5 * time.Second
	payloadBytes   = 256 << 10
	// payloadMessages is the number of messages per Payload call.
	payloadMessages = 64
)

// ServeProbes registers the service that [Diagnose] calls on other members.
func ServeProbes(e *rpc.Endpoint) { doctorpb.RegisterProbeServer(e, probeServer{now: time.Now}) }

type probeServer struct {
	doctorpb.UnimplementedProbeServer
	now func() time.Time
}

func (s probeServer) Time(context.Context, *doctorpb.TimeRequest) (*doctorpb.TimeResponse, error) {
	return &doctorpb.TimeResponse{Now: timestamppb.New(s.now())}, nil
}

func (probeServer) Payload(_ *doctorpb.PayloadRequest, out doctorpb.Probe_PayloadServer) error {
	resp := &doctorpb.PayloadResponse{Data: make([]byte, payloadBytes)}
	for range payloadMessages {
		if err := out.Send(resp); err != nil {
			return err
		}
	}
	return nil
}

const startKeeper = "start shardwell-keeper on the socket in --keeper-socket"

// checkStatus reports the problems that the node has observed itself.
func checkStatus(r *report, st control.Status) {
	if st.Seeds.Alone() {
		r.fail("seeds", "joined none of %d seeds: they are unreachable or use a different secret", st.Seeds.Configured).
			fix("check --join, allow the gossip port for TCP and UDP, and compare the secret fingerprints")
	}
	if len(st.Refused) > 0 {
		r.warn("members", "%d refused, most recently %s: %s", len(st.Refused), st.Refused[0].Name,
			st.Refused[0].Reason).
			fix("use compatible versions and the same chunk, block and stripe sizes on all nodes")
	}
	down := slices.DeleteFunc(slices.Clone(st.Members), func(m control.Member) bool { return m.State == "alive" })
	if len(down) > 0 {
		r.warn("members", "%d of %d unavailable, including %s (%s)", len(down), len(st.Members), down[0].Name,
			down[0].State).
			fix("list them with shardwell status and check their logs")
	}
	for _, d := range st.Disks {
		if d.State != disk.Normal.String() {
			r.fail(
				"disk",
				"%s is %s",
				d.Path,
				d.State,
			).fix("check dmesg and the node's log, then repair or replace the disk")
		}
	}
	switch st.Keeper {
	case "absent":
		r.warn("keeper", "the keeper is unreachable, so mounts will not survive a restart").fix(startKeeper)
	case "":
		r.skip("keeper", "not configured: mounts end when the node exits")
	default:
		r.ok("keeper", "connected")
	}
}

// samplePeers returns up to limit random live members other than this node.
func (n Node) samplePeers(limit int) []control.Member {
	peers := slices.DeleteFunc(slices.Clone(n.Status.Members), func(m control.Member) bool {
		return m.ID == n.Status.ID || m.State != "alive"
	})
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	return peers[:min(len(peers), limit)]
}

// checkPeers connects to the peer port of other members, which gossip does not exercise, and
// compares their clocks with the local one.
func (n Node) checkPeers(ctx context.Context, r *report) {
	peers := n.samplePeers(maxProbedPeers)
	if len(peers) == 0 {
		r.skip("peers", "no other live members")
		return
	}
	var (
		wg       sync.WaitGroup
		mu       sync.Mutex
		failures []string
		skewed   []string
	)
	for _, m := range peers {
		wg.Go(func() {
			start := time.Now()
			client := doctorpb.NewProbeClient(n.Endpoint.Conn(m.ID))
			resp, err := client.Time(ctx, &doctorpb.TimeRequest{}, rpc.Timeout(probeTimeout))
			remote := resp.GetNow().AsTime()
			offset := max(start.Sub(remote), time.Until(remote)) // a lower bound, whatever the latency
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failures = append(failures, fmt.Sprintf("%s at %s: %v", m.Name, m.Address, err))
			} else if offset > maxClockOffset {
				skewed = append(skewed, fmt.Sprintf("%s by %v", m.Name, offset.Round(time.Second)))
			}
		})
	}
	wg.Wait()
	if len(failures) > 0 {
		r.fail("peers", "%d of %d probed peers are unreachable, including %s", len(failures), len(peers), failures[0]).
			fix("allow the peer port through firewalls, and check --peer-bind and --advertise on that node")
	} else {
		r.ok("peers", "%d of %[1]d probed peers responded", len(peers))
	}
	if len(skewed) > 0 {
		r.fail(
			"clock",
			"differs from %d of %d probed peers, including %s",
			len(skewed),
			len(peers),
			skewed[0],
		).fix(syncClock)
	}
}
