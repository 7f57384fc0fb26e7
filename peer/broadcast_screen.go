package peer

import (
	"context"
	"encoding/binary"
	"errors"
	"sync/atomic"
	"time"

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
	if f.isSmall() && f.p.coldFiles.add() {
		return false
	}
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
	f.p.coldFiles.reset()
	f.route.Confirm(int(f.req.Span.Count), 0)
	return true
}

const (
	// After minColdFiles small files that no other node wanted, a node is reading samples. Their owners are all
	// different, so a screener would protect none of them.
	minColdFiles = 32
	// maxColdGap ends such a run. The first files of a new job are those that all its nodes read.
	maxColdGap = time.Second
)

// A coldRun counts the small files that a node has requested in quick succession without finding a hot one. It is safe
// for concurrent use.
type coldRun struct{ files, lastAt atomic.Int64 }

// add counts a file, and reports whether it may skip the screener.
func (r *coldRun) add() bool {
	now := time.Now().UnixNano()
	if now-r.lastAt.Swap(now) > int64(maxColdGap) {
		r.reset()
	}
	return r.files.Add(1) > minColdFiles
}

func (r *coldRun) reset() { r.files.Store(0) }
