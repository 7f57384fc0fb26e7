package cache

import "github.com/shardwell/shardwell/objstore/chunk"

// PrefetchRelayed is like [File.Prefetch], but fetches only the chunks that this node forwards in a broadcast, and puts
// them at the front of the queue. It ignores the part of the range that there is no space for, so it cannot displace
// what the reader needs first.
func (f *File) PrefetchRelayed(off, n int64) {
	o, g := f.obj, f.obj.c.cfg.Geometry
	peers, ok := o.c.cfg.Peers.(broadcaster)
	if !ok {
		return
	}
	span := g.SpanOf(o.Size, off, min(n, o.Size))
	space, _ := o.prefetchSpace()
	span.Count = uint32(min(int64(span.Count), o.unread.Load()+space))
	req := f.request(chunk.Readahead)
	req.ID = o.id
	var relayed []chunk.Span
	for part, rest := splitChunk(g, span); part.Count > 0; part, rest = splitChunk(g, rest) {
		req.Span = g.ChunkSpan(o.Size, g.ChunkOf(part.First))
		if o.unrequestedBytes(part) > 0 && peers.IsRelay(req) {
			relayed = append(relayed, between(part.First, req.Span.End()))
		}
	}
	if len(relayed) > 0 {
		o.c.sched.submitFirst(f, relayed)
	}
}
