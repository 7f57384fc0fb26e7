//go:build simulation

package simulation

import (
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/shardwell/shardwell/cache/window"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/broadcast"
	"github.com/shardwell/shardwell/peer/ring"
)

const (
	// tick is the time step. Each hop delays a block by one tick, far more than a real network.
	tick            = 10 * time.Millisecond
	lookaheadChunks = fuse.DefaultPrefetchBytes / chunk.DefaultChunkBytes
)

// modelEfficiency models a cold read of a series of shards by every node of a gpuCluster, for sizes
// beyond the simulation.
//
// The window controller, the relay tree and the ring are the production code. Transfers are flows
// that share each link fairly and are forwarded in whole blocks. A reader requests at most a broadcast's
// lookahead beyond its first missing chunk. The model treats the series as one object, and omits
// processors, disks, connections, metadata, hints to owners and the detection of hot chunks.
func modelEfficiency(t *testing.T, nodes int, bytes int64) float64 {
	m := newFlowModel(t, gpuCluster(nodes), bytes)
	start := m.now
	for m.remaining > 0 {
		m.step()
	}
	return float64(m.chunks*chunkBlocks) / float64(m.linkRate) * tick.Seconds() / m.now.Sub(start).Seconds()
}

// A flowModel measures data in blocks and rates in blocks per tick.
type flowModel struct {
	tree                 *broadcast.Topology
	owners               []string // by chunk
	rng                  *rand.Rand
	chunks               int
	linkRate, streamRate float32

	now       time.Time
	nodes     []flowNode
	uplinks   []flowLink
	progress  []uint8 // by chunk and node: 0 if not requested, else 1 + blocks received
	remaining int     // chunks, summed over nodes
}

type flowNode struct {
	id       string
	window   *window.Window
	downlink flowLink
	flows    []flow
	position int // first chunk that is incomplete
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

func newFlowModel(t *testing.T, opts options, bytes int64) *flowModel {
	perTick := tick.Seconds() / chunk.DefaultBlockBytes
	m := &flowModel{rng: rand.New(rand.NewPCG(1, 1)), now: time.Now(),
		chunks:   int(bytes / chunk.DefaultChunkBytes),
		linkRate: float32(opts.linkRate * perTick), streamRate: float32(opts.streamRate * perTick)}
	geometry := chunk.Geometry{ChunkBytes: chunk.DefaultChunkBytes, BlockBytes: chunk.DefaultBlockBytes}
	var nodes []broadcast.Node
	var members []ring.Member
	for i := range opts.nodes {
		id, link := strconv.Itoa(i), flowLink{share: chunkBlocks}
		nodes, members = append(nodes, broadcast.Node{ID: id}), append(members, ring.Member{ID: id})
		m.nodes = append(m.nodes, flowNode{id: id, downlink: link, window: window.New(geometry)})
		m.uplinks = append(m.uplinks, link)
	}
	table, err := ring.Build(nil, members)
	if err != nil {
		t.Fatal(err)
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
	f := flow{row: row, source: -1, charged: charged, stream: n.window.Open(m.now, charged)}
	if owner := m.owners[index]; owner != n.id {
		buf := [1 + broadcast.MaxDepth]string{owner}
		path := m.tree.Path(buf[:1], broadcast.Chunk{Index: uint32(index)}, owner, n.id, func(string) bool { return false })
		source, _ := strconv.Atoi(path[len(path)-1])
		f.source = int32(source)
		m.request(source, index, false)
	} else {
		f.wait = int16(time.Duration(30+m.rng.IntN(80)) * time.Millisecond / tick)
	}
	if charged {
		n.inFlight++
	}
	n.flows = append(n.flows, f)
}

func (m *flowModel) step() {
	for i := range m.nodes {
		n := &m.nodes[i]
		path := n.window.Conditions(m.now)
		limit := int(path.Requests)
		ahead := min(lookaheadChunks, max(limit, int(path.RelayRequests)))
		for n.position < m.chunks && m.progress[n.position*len(m.nodes)+i] > chunkBlocks {
			n.position++
		}
		for ; n.next < min(m.chunks, n.position+ahead) && n.inFlight < limit; n.next++ {
			m.request(i, n.next, true)
		}
		m.setRates(n)
	}
	for i := range m.uplinks {
		m.uplinks[i].settle(m.linkRate)
	}
	m.now = m.now.Add(tick)
	for i := range m.nodes {
		m.advance(i)
	}
}

func (m *flowModel) setRates(n *flowNode) {
	for i := range n.flows {
		f := &n.flows[i]
		if f.source >= 0 {
			uplink := &m.uplinks[f.source]
			available := float32(m.progress[f.row+int(f.source)]-1) - f.received
			f.rate = min(available, uplink.share, n.downlink.share)
			uplink.load += f.rate
		} else {
			if f.wait > 0 {
				f.wait--
			} else {
				f.rate = min(chunkBlocks-f.received, m.streamRate, n.downlink.share)
			}
		}
		n.downlink.load += f.rate
	}
	n.downlink.settle(m.linkRate)
}

var flowBlock = make([]byte, chunk.DefaultBlockBytes)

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
			n.window.Observe(&f.stream, m.now, chunk.Block{Data: flowBlock, Route: route, Relays: len(m.nodes) - 1})
		}
		if f.charged && after == chunkBlocks {
			n.inFlight--
		}
		m.progress[f.row+node] = uint8(1 + after)
		if after == chunkBlocks {
			n.window.Close(&f.stream)
			m.remaining--
			*f, n.flows = n.flows[len(n.flows)-1], n.flows[:len(n.flows)-1]
		}
	}
}
