package simulation

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/shardwell/shardwell/cache/window"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/broadcast"
	"github.com/shardwell/shardwell/peer/ring"
)

var (
	scaleNodes  = flag.Int("nodes", 1250, "number of nodes in BenchmarkScale")
	scaleGB     = flag.Float64("gb", 1000, "object size in GB")
	scaleGbit   = flag.Float64("gbit", 100, "link rate in Gbit/s")
	scaleStream = flag.Float64("stream", 80, "origin rate per response in MB/s")
	scaleWindow = flag.Int("window", 1024, "largest window in chunks")
)

const (
	// tick is the time step. Each hop delays a block by one tick, far more than a real network.
	tick        = 10 * time.Millisecond
	chunkBlocks = chunk.DefaultChunkBytes / chunk.DefaultBlockBytes
)

// BenchmarkScale models a cold restore of one object to every node.
//
// The window controller, the relay tree and the ring are the production code. Transfers are flows
// that share each link fairly and are forwarded in whole blocks. The origin limits each response
// and takes 30 to 100 ms to the first byte, or 1 s for 1% of requests. The model omits TCP, CPU,
// disks, oversubscribed switches, faults, hedging, hot-chunk detection and the origin request limit.
func BenchmarkScale(b *testing.B) {
	m := newFlowModel(b)
	start := m.now
	for m.remaining > 0 {
		m.step()
	}
	seconds := m.now.Sub(start).Seconds()
	bound := float64(m.chunks*chunkBlocks) / float64(m.linkRate) * tick.Seconds()
	fmt.Printf(`{"measure":"simulated_broadcast_efficiency","value":%.3f,"nodes":%d,"gb":%g,"seconds":%.1f,`+
		`"peakOriginStreams":%d}`+"\n", bound/seconds, len(m.nodes), *scaleGB, seconds, m.peakOrigin)
}

// A flowModel measures data in blocks and rates in blocks per tick.
type flowModel struct {
	tree                 *broadcast.Topology
	owners               []string // by chunk
	rng                  *rand.Rand
	chunks               int
	linkRate, streamRate float32

	now        time.Time
	nodes      []flowNode
	uplinks    []flowLink
	progress   []uint8 // by chunk and node: 0 if not requested, else 1 + blocks received
	remaining  int     // chunks, summed over nodes
	peakOrigin int
}

type flowNode struct {
	id       string
	window   *window.Window
	downlink flowLink
	flows    []flow
	next     int // first chunk that the reader has not requested
	inFlight int // undelivered blocks charged to the window
}

type flow struct {
	row            int   // offset of the chunk in progress
	source         int32 // node index, or -1 for the origin
	wait           int16 // ticks until the origin's first byte
	charged        bool
	received, rate float32
	stream         window.Stream
}

// A flowLink converges on the max-min fair rate of its flows.
type flowLink struct{ share, load, scale float32 }

// settle computes the factor that keeps this tick's load within capacity, and the next fair share.
func (l *flowLink) settle(capacity float32) {
	ratio := capacity / max(l.load, capacity/2)
	l.share, l.scale, l.load = min(l.share*ratio, chunkBlocks), min(1, ratio), 0
}

func newFlowModel(b *testing.B) *flowModel {
	perTick := tick.Seconds() / chunk.DefaultBlockBytes
	m := &flowModel{rng: rand.New(rand.NewPCG(1, 1)), now: time.Now(),
		chunks:   int(*scaleGB * 1e9 / chunk.DefaultChunkBytes),
		linkRate: float32(*scaleGbit * 1e9 / 8 * perTick), streamRate: float32(*scaleStream * 1e6 * perTick)}
	var nodes []broadcast.Node
	var members []ring.Member
	for i := range *scaleNodes {
		id, link := strconv.Itoa(i), flowLink{share: chunkBlocks}
		nodes, members = append(nodes, broadcast.Node{ID: id}), append(members, ring.Member{ID: id})
		m.nodes = append(m.nodes, flowNode{id: id, downlink: link, window: window.New(chunk.DefaultChunkBytes, *scaleWindow)})
		m.uplinks = append(m.uplinks, link)
	}
	table, err := ring.Build(nil, members)
	if err != nil {
		b.Fatal(err)
	}
	for i := range m.chunks {
		m.owners = append(m.owners, table.Owner(ring.KeyOfChunk(chunk.ObjectID{}, uint32(i))).ID)
	}
	m.tree, m.remaining = broadcast.NewTopology(nodes), m.chunks*len(nodes)
	m.progress = make([]uint8, m.remaining)
	return m
}

// request starts a node's fetch of a chunk, and the upstream fetches that it needs.
func (m *flowModel) request(node, index int, charged bool) {
	n, row := &m.nodes[node], index*len(m.nodes)
	if m.progress[row+node] != 0 {
		return
	}
	m.progress[row+node] = 1
	f := flow{row: row, source: -1, charged: charged, stream: n.window.Open(m.now)}
	if owner := m.owners[index]; owner != n.id {
		buf := [1 + broadcast.MaxDepth]string{owner}
		path := m.tree.Path(buf[:1], broadcast.Chunk{Index: uint32(index)}, owner, n.id, func(string) bool { return false })
		source, _ := strconv.Atoi(path[len(path)-1])
		f.source = int32(source)
		m.request(source, index, false)
	} else if m.rng.IntN(100) == 0 {
		f.wait = int16(time.Second / tick)
	} else {
		f.wait = int16(time.Duration(30+m.rng.IntN(80)) * time.Millisecond / tick)
	}
	if charged {
		n.inFlight += chunkBlocks
	}
	n.flows = append(n.flows, f)
}

func (m *flowModel) step() {
	originStreams := 0
	for i := range m.nodes {
		n := &m.nodes[i]
		limit := int(n.window.Bytes() / chunk.DefaultBlockBytes)
		for ; n.next < m.chunks && n.inFlight+chunkBlocks <= limit; n.next++ {
			m.request(i, n.next, true)
		}
		originStreams += m.setRates(n)
	}
	m.peakOrigin = max(m.peakOrigin, originStreams)
	for i := range m.uplinks {
		m.uplinks[i].settle(m.linkRate)
	}
	m.now = m.now.Add(tick)
	for i := range m.nodes {
		m.advance(i)
	}
}

func (m *flowModel) setRates(n *flowNode) (originStreams int) {
	for i := range n.flows {
		f := &n.flows[i]
		if f.source >= 0 {
			uplink := &m.uplinks[f.source]
			available := float32(m.progress[f.row+int(f.source)]-1) - f.received
			f.rate = min(available, uplink.share, n.downlink.share)
			uplink.load += f.rate
		} else {
			originStreams++
			if f.wait > 0 {
				f.wait--
			} else {
				f.rate = min(chunkBlocks-f.received, m.streamRate, n.downlink.share)
			}
		}
		n.downlink.load += f.rate
	}
	n.downlink.settle(m.linkRate)
	return originStreams
}

func (m *flowModel) advance(node int) {
	n := &m.nodes[node]
	for i := len(n.flows) - 1; i >= 0; i-- {
		f, scale, route := &n.flows[i], n.downlink.scale, chunk.RouteOrigin
		if f.source >= 0 {
			scale, route = min(scale, m.uplinks[f.source].scale), chunk.RouteRelay
		}
		// A scaled flow approaches a block boundary without reaching it, so round up slightly.
		const epsilon = 0.05
		before := int(f.received + epsilon)
		f.received += f.rate * scale
		after := int(f.received + epsilon)
		for range after - before {
			n.window.Observe(&f.stream, m.now, chunk.DefaultBlockBytes, route)
		}
		if f.charged {
			n.inFlight -= after - before
		}
		m.progress[f.row+node] = uint8(1 + after)
		if after == chunkBlocks {
			n.window.Close()
			m.remaining--
			*f, n.flows = n.flows[len(n.flows)-1], n.flows[:len(n.flows)-1]
		}
	}
}
