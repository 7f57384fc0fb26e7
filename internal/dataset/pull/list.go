package pull

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset/pull/pullpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/chunk/chunkpb"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// listedPerResponse is small because a coordinator receives from all members at once.
const listedPerResponse = 64

// A Listing selects the objects that [Service.List] visits.
type Listing struct {
	Datasets  []evict.Dataset
	OwnedOnly bool // omit the objects that the member has only as a reader
	AllScopes bool // a dataset in the default shared scope also stands for those of all groups
}

var errUnreadable = errors.New("a cache directory is unreadable")

// List calls visit for each selected object that a member has cached in full or in part. The member scans its whole
// cache. If it cannot read all of it, List fails after it has visited the rest.
func (s *Service) List(ctx context.Context, member string, l Listing, visit func(chunk.Object)) error {
	if !s.usable(member, Request{}) {
		return errMemberUnavailable
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req := &pullpb.ListCachedRequest{
		Datasets: protoconv.Slice(l.Datasets, evictpb.EncodeDataset), OwnedOnly: l.OwnedOnly, AllScopes: l.AllScopes,
	}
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
	all := func(ring.Key) bool { return true }
	unreadable, err := s.cfg.Store.Walk(out.Context(), all, func(obj chunk.Object) error {
		name := obj
		if bucket := objstore.BucketOf(obj); req.GetAllScopes() && bucket.IsShared() {
			name.Origin = bucket.Shared().Origin
		}
		covered := slices.ContainsFunc(datasets, func(ds evict.Dataset) bool { return ds.Covers(name) })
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
	if err == nil {
		err = out.Send(resp)
	}
	if err == nil && unreadable > 0 {
		return errUnreadable
	}
	return err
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
