package peer

import (
	"context"
	"encoding/binary"
	"errors"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/transfer"
)

// screener returns the member that this node consults before the owner of a key, or "" if there are too
// few readers to need one. object identifies what is requested.
func (p *Peers) screener(b objstore.Bucket, key string, object chunk.ObjectID, owner string) string {
	id := p.cfg.Members.Topology(p.cfg.Self, b, key).Screener(object, p.cfg.Self, func(id string) bool {
		return !p.health.Preferred(id, health.Relay)
	})
	if id == owner || owner == p.cfg.Self {
		return ""
	}
	return id
}

// metadataRelay returns the member through which this node sends its own requests for a name, or "".
func (p *Peers) metadataRelay(q objstore.Query, name string, key Key, owners []string) string {
	if q.Hops > 0 || len(owners) == 0 {
		return ""
	}
	var object chunk.ObjectID
	binary.LittleEndian.PutUint64(object[:], key)
	return p.screener(q.Bucket, name, object, owners[0])
}

// screenedHot asks the screener whether other readers want the same blocks. It sends an only-if-cached request, and a
// redirect means yes. Any failure counts as no. If the screener did not cause the failure, the request to the owner
// reports it again.
func (f *fetch) screenedHot(ctx context.Context) bool {
	obj := f.req.Object
	m, ok := f.p.acquire(f.p.screener(objstore.BucketOf(obj), obj.Key, f.req.ID, f.owners[0]))
	if !ok {
		return false
	}
	// Other fetches of the object wait for the owner's verdict, not the screener's.
	onAck := f.onAck
	f.onAck = nil
	err := f.request(ctx, source{Member: m, level: chunk.LevelOwner, onlyIfCached: true, redirectable: true})
	f.onAck = onAck
	if !errors.As(err, new(*transfer.RedirectError)) {
		return false
	}
	f.route.Confirm(int(f.req.Span.Count), 0)
	return true
}
