package pull

import (
	"context"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset/pull/pullpb"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/chunk/chunkpb"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// listedPerResponse is small because a coordinator receives from all members at once.
const listedPerResponse = 64

// List calls visit for each object of the datasets that a member has cached in full or in part. With ownedOnly, it
// omits those that the member has only as a reader. The member scans its whole cache.
func (s *Service) List(
	ctx context.Context, member string, datasets []evict.Dataset, ownedOnly bool, visit func(chunk.Object),
) error {
	if !s.usable(member, Request{}) {
		return errMemberUnavailable
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req := &pullpb.ListCachedRequest{Datasets: protoconv.Slice(datasets, evictpb.EncodeDataset), OwnedOnly: ownedOnly}
	client := pullpb.NewWorkerClient(s.cfg.Endpoint.Conn(member))
	stream, err := client.ListCached(ctx, req, rpc.Timeout(responseTimeout))
	if err != nil {
		return err
	}
	return rpc.ForEach(stream, func(resp *pullpb.ListCachedResponse) error {
		for _, obj := range resp.GetObjects() {
			visit(chunkpb.DecodeObject(obj))
		}
		return nil
	})
}

func (s workerServer) ListCached(req *pullpb.ListCachedRequest, out pullpb.Worker_ListCachedServer) error {
	datasets := protoconv.Slice(req.GetDatasets(), evictpb.DecodeDataset)
	resp := new(pullpb.ListCachedResponse)
	sent := time.Now()
	_, err := s.cfg.Store.Walk(out.Context(), func(ring.Key) bool { return true }, func(obj chunk.Object) error {
		covered := slices.ContainsFunc(datasets, func(ds evict.Dataset) bool { return ds.Covers(obj) })
		if covered && (!req.GetOwnedOnly() || s.ownsPartOf(obj)) {
			resp.Objects = append(resp.Objects, chunkpb.EncodeObject(obj))
		}
		if len(resp.Objects) < listedPerResponse && time.Since(sent) < progressInterval {
			return nil
		}
		err := out.Send(resp) // even an empty response shows that the scan is advancing
		resp = new(pullpb.ListCachedResponse)
		sent = time.Now()
		return err
	})
	if err != nil {
		return err
	}
	return out.Send(resp)
}

func (s *Service) ownsPartOf(obj chunk.Object) bool {
	id := obj.ID()
	for index := range s.layout.Chunks(obj.Size) {
		if s.cfg.Policy.Owns(obj, id, index*s.layout.BlocksPerChunk()) {
			return true
		}
	}
	return false
}
