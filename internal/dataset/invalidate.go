package dataset

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset/datasetpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// deferredTTL is how long an invalidation waits for a member that missed it.
	deferredTTL = time.Hour
	maxDeferred = 1024
	// invalidateTimeout lets a member also remove the listings that it keeps on disk.
	invalidateTimeout = 20 * time.Second
)

// A deferredEntry lists the members that missed the latest invalidation of a prefix.
type deferredEntry = replicated.Entry[evict.Dataset, []string]

// An InvalidateFunc drops cached metadata and returns the number of entries dropped.
type InvalidateFunc func(context.Context, objstore.Refresh) (int, error)

// An Invalidator drops cached metadata on the other members. The caller must start Run.
type Invalidator struct {
	endpoint *rpc.Endpoint
	members  func() []member.Member
	local    InvalidateFunc
	log      *slog.Logger
	deferred *replicated.Map[evict.Dataset, []string]
	wake     chan struct{}
}

// NewInvalidator returns an invalidator. It calls local for each invalidation that another member requests.
func NewInvalidator(
	endpoint *rpc.Endpoint, overlay *replicated.Overlay, members func() []member.Member, local InvalidateFunc,
	log *slog.Logger,
) *Invalidator {
	v := &Invalidator{endpoint: endpoint, members: members, local: local, log: log, wake: make(chan struct{}, 1)}
	datasetpb.RegisterMetadataServer(endpoint, metadataServer{invalidate: local})
	v.deferred = replicated.NewMap(overlay, replicated.Config[evict.Dataset, []string]{
		Name: "invalidations", Codec: deferredCodec, MaxEntries: maxDeferred,
		OnChange: func([]deferredEntry) {
			select {
			case v.wake <- struct{}{}:
			default:
			}
		}})
	return v
}

type metadataServer struct {
	datasetpb.UnimplementedMetadataServer
	invalidate InvalidateFunc
}

func (s metadataServer) Invalidate(
	ctx context.Context, req *datasetpb.InvalidateRequest,
) (*datasetpb.InvalidateResponse, error) {
	ds := evictpb.DecodeDataset(req.GetDataset())
	bucket := objstore.Bucket{Origin: ds.Origin, Name: ds.Bucket}
	refresh := objstore.Refresh{Bucket: bucket, Prefix: ds.Prefix, SparesNode: req.GetSparesNode()}
	dropped, err := s.invalidate(ctx, refresh)
	return &datasetpb.InvalidateResponse{DroppedEntries: int64(dropped)}, err
}

// InvalidatePeers drops the metadata that r selects on all other members. It returns the number of entries dropped and
// the names of the members that did not confirm. If those reconnect within an hour, they drop all metadata under the
// prefix. InvalidatePeers fails if ctx is done or too many invalidations are already deferred. Some members may have
// applied the invalidation even then.
func (v *Invalidator) InvalidatePeers(
	ctx context.Context, r objstore.Refresh,
) (total int, deferred []string, err error) {
	b, prefix := r.Bucket, r.Prefix
	var others, missed []string
	members := v.members()
	for _, m := range members {
		if m.ID != v.endpoint.Self() {
			others = append(others, m.ID)
		}
	}
	ds := evict.Dataset{Origin: b.Origin, Bucket: b.Name, Prefix: prefix}
	req := &datasetpb.InvalidateRequest{Dataset: evictpb.EncodeDataset(ds), SparesNode: r.SparesNode}
	responses, failures := rpc.GatherAll[datasetpb.InvalidateResponse](ctx, v.endpoint, others,
		datasetpb.Metadata_Invalidate_FullMethodName, req, rpc.Timeout(invalidateTimeout))
	for _, m := range members {
		total += int(responses[m.ID].GetDroppedEntries())
		if failures[m.ID] != nil {
			missed = append(missed, m.ID)
			deferred = append(deferred, m.Name)
		}
	}
	if len(missed) == 0 {
		return total, nil, nil
	}
	entry := deferredEntry{Key: ds, Value: missed, Version: time.Now().UnixNano(), TTL: deferredTTL}
	if err := v.deferred.Set(entry); err != nil {
		return total, nil, fmt.Errorf("%w, and too many refreshes are deferred", failures[missed[0]])
	}
	v.log.Warn("refresh deferred for unreachable members", "bucket", b.Name, "prefix", prefix, "members", len(missed),
		"error", failures[missed[0]])
	return total, deferred, ctx.Err()
}

// IsHalfFull reports whether half of the limit on deferred invalidations is in use. The rest is for the administrator.
func (v *Invalidator) IsHalfFull() bool {
	live := slices.DeleteFunc(v.deferred.Entries(), func(e deferredEntry) bool { return !e.Live(time.Now()) })
	return len(live) >= maxDeferred/2
}

// Run applies the invalidations that this member missed while it was unreachable. It returns when ctx is done.
func (v *Invalidator) Run(ctx context.Context) {
	var replication sync.WaitGroup
	defer replication.Wait()
	replication.Go(func() { v.deferred.Run(ctx) })
	var applied map[evict.Dataset]int64 // versions
	for {
		select {
		case <-v.wake:
		case <-ctx.Done():
			return
		}
		current := make(map[evict.Dataset]int64)
		for _, e := range v.deferred.Entries() {
			current[e.Key] = e.Version
			if e.Live(time.Now()) && applied[e.Key] != e.Version && slices.Contains(e.Value, v.endpoint.Self()) {
				bucket := objstore.Bucket{Origin: e.Key.Origin, Name: e.Key.Bucket}
				if _, err := v.local(ctx, objstore.Refresh{Bucket: bucket, Prefix: e.Key.Prefix}); err != nil {
					v.log.Warn("deferred refresh failed", "bucket", bucket.Name, "prefix", e.Key.Prefix, "error", err)
				}
			}
		}
		applied = current
	}
}
