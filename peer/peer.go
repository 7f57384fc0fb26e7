// Package peer finds the other nodes and gets blocks and names from them: the
// cluster as one chunk.Fetcher and one objstore.Names ([Peers]), and this node's
// answer to the same questions ([Server]).
//
// It promises that a request passes at most two nodes, that every block was
// checked on arrival, that only current members are asked and believed, and that a
// member which is dead, slow or damaged costs a retry elsewhere, never an error:
// when nobody is left it says chunk.ErrNotHeld, and the caller asks the origin.
//
// It leaves to others: who owns what ([Ring], implemented by peer/ring), who is a
// member ([Members], by peer/member), bytes of one chunk between two nodes
// (peer/transfer), whom an owner names to those it does not serve itself
// (peer/broadcast), and the cache in front of it. These four are parts of this
// package, as is the wire form of its control calls, peer/peerpb.
package peer

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/broadcast"
	"github.com/shardwell/shardwell/peer/transfer"
)

// Key is a place on the ring, as peer/ring computes it.
type Key = uint64

// Ring says who owns what by the present table, and who did by earlier ones.
// Methods are safe for concurrent use, do not block, and append to buf.
type Ring interface {
	// KeyOfBlocks returns the key of the chunk in which span lies, or of the whole
	// object when that has one owner.
	KeyOfBlocks(obj chunk.Object, id chunk.ObjectID, span chunk.Span) Key
	// KeyOfName returns the key of a directory of a bucket.
	KeyOfName(name string) Key
	// Owners appends the ring ids of the owner and its successors, in the order in
	// which they are to be asked; members that are restarting are left out.
	Owners(key Key, buf []string) []string
	// EarlierOwners appends the ring ids of owners by earlier tables, newest first,
	// without the present owner.
	EarlierOwners(key Key, buf []string) []string
}

// Member is another node as membership knows it.
type Member struct {
	ID   string // ring id
	Name string // for people
	Addr string // host:port of its peer port
	Zone string
	Rack string
}

func (m Member) target() transfer.Target { return transfer.Target{ID: m.ID, Addr: m.Addr} }

// Members knows who belongs to the cluster now. Safe for concurrent use.
type Members interface {
	// Lookup returns a current member by its ring id.
	Lookup(id string) (Member, bool)
	// All returns every current member, this node included.
	All() []Member
	// Topology returns the relay topology of the current members.
	Topology() *broadcast.Topology
}

// Routes knows this node's own ways to origins. A node whose way is cut is no owner of what lies there:
// members that ask it are told so ([chunk.ErrNoRoute]) and ask its successors, and so does it for its own
// readers. Safe for concurrent use.
type Routes interface {
	// Cut reports whether an origin does not answer this node, while other members are there.
	Cut(origin string) bool
	// Shaky reports whether that is so or was a moment ago: then whoever does not answer others may be about
	// to, and this node does not act in their place, lest all do when an origin comes back.
	Shaky(origin string) bool
}

// Config is what [New] needs. Zero durations and counts mean the defaults.
type Config struct {
	Self     string // ring id of this node
	Version  string // of the program, for people
	Geometry chunk.Geometry
	Ring     Ring
	Members  Members
	Transfer *transfer.Client
	Security transfer.Security
	Logger   *slog.Logger // nil discards

	// Dial opens the connection of control calls; nil dials TCP.
	Dial transfer.DialFunc

	// CallTimeout bounds one control call to one member, default 20 s; a question that is
	// passed on for a peer has half of it.
	CallTimeout time.Duration

	// Presigner, unless nil, returns what signs requests to a bucket on behalf of an identity,
	// where this node has its credentials: an owner that lacks them asks the origin with
	// what was signed.
	Presigner func(ctx context.Context, b objstore.Bucket, who chunk.Identity) (objstore.Presigner, bool)

	// Routes knows which origins this node cannot reach by itself; nil: none.
	Routes Routes

	// Replicas, if not nil, returns members that keep a replica of the requested chunk. They are
	// tried before the origin.
	Replicas func(chunk.Request) []string

	Breaker BreakerConfig
	// Rand gives the jitter; nil means a source of its own.
	Rand *rand.Rand
}

func (c *Config) setDefaults() {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.CallTimeout == 0 {
		c.CallTimeout = 20 * time.Second
	}
}

// Validate reports what is missing.
func (c Config) Validate() error {
	switch {
	case c.Self == "":
		return errors.New("peer: no ring id for this node")
	case c.Ring == nil || c.Members == nil:
		return errors.New("peer: no ring or no members")
	case c.Transfer == nil:
		return errors.New("peer: no transfer client")
	}
	if err := c.Geometry.Validate(); err != nil {
		return err
	}
	return nil
}
