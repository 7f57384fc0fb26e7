package pull

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull/pullpb"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	// responseTimeout bounds the wait for each response to a request, which is due every progressInterval.
	responseTimeout = 15 * time.Second
	// roomsTimeout bounds a call of Store.Available.
	roomsTimeout = 20 * time.Second
)

// sendSchedule lets a request outlast a broken connection or a short lack of memory on the member.
var sendSchedule = Schedule{Rounds: 3, FirstDelay: time.Second, MaxDelay: time.Second}

var errMemberUnavailable = errors.New("the member is unavailable")

// Call sends req to a member without retrying, and passes the member's progress reports to observe. Each item gets at
// most one result. If an item gets no result, Call returns an error.
//
// After Call fails with [rpc.ErrNoResponse], urgent Populate requests skip the member for a while. A caller can force
// this by canceling ctx with that error as the cause.
func (s *Service) Call(ctx context.Context, member string, req Request, observe func(Progress)) (err error) {
	if !s.usable(member, req) {
		return errMemberUnavailable
	}
	defer func() {
		if errors.Is(err, rpc.ErrNoResponse) {
			s.cfg.Health.Bypass(member, health.Receiver)
		}
	}()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	client := pullpb.NewWorkerClient(s.cfg.Endpoint.Conn(member))
	stream, err := client.Batch(ctx, encodeBatchRequest(req), rpc.Timeout(responseTimeout))
	if err != nil {
		return err
	}
	reported := make([]bool, len(req.Items))
	err = rpc.ForEach(stream, func(m *pullpb.BatchProgress) error {
		progress := decodeBatchProgress(m)
		for _, result := range progress.Results {
			if result.Item < 0 || result.Item >= len(reported) || reported[result.Item] {
				return errors.New("result for an unknown item")
			}
			reported[result.Item] = true
		}
		observe(progress)
		return nil
	})
	if err == nil && slices.Contains(reported, false) {
		return errors.New("incomplete response")
	}
	return err
}

func (s *Service) usable(member string, req Request) bool {
	m := s.layout.Ring.Current().Member(member)
	if m == nil || !dataset.Alive(m) {
		return false
	}
	if req.Op == Populate && req.Urgent {
		return s.cfg.Health.Preferred(member, health.Receiver)
	}
	return s.cfg.Health.Available(member)
}

// Send sends req to a member and passes its progress reports to observe. Unlike [Service.Call], it resends the
// unfinished items if the call fails, and observe gets exactly one result for each item.
//
// Send normally returns the zero Result. If the member or its origin is unavailable, it returns a failed Result. The
// caller should then send the member no more requests, since they would also time out, and should use that Result for
// all unsent items.
func (s *Service) Send(ctx context.Context, member string, req Request, observe func(Progress)) (abandon Result) {
	b := &sentBatch{items: req.Items, finished: make([]bool, len(req.Items))}
	_ = Reconcile(ctx, sendSchedule, func(int) (Verdict, error) { // abandon covers the end of ctx
		var indexes []int
		req.Items, indexes = b.unfinished()
		err := s.Call(ctx, member, req, func(p Progress) { observe(b.record(p, indexes)) })
		switch {
		case b.originFailed && !b.fetched:
			abandon = Result{Reason: Unavailable, Detail: errSkipped.Error()}
		case err == nil || !slices.Contains(b.finished, false):
			abandon = Result{}
		default:
			abandon = Result{Reason: NodeLost, Detail: DetailFor(err)}
			if !errors.Is(err, errMemberUnavailable) {
				return RetryLater, nil
			}
		}
		return Converged, nil
	})
	_, indexes := b.unfinished()
	for _, i := range indexes {
		observe(Progress{Results: []Result{{Item: i, Reason: abandon.Reason, Detail: abandon.Detail}}})
	}
	return abandon
}

// A sentBatch tracks the items of one Send over its calls.
type sentBatch struct {
	items        []Item
	finished     []bool
	fetched      bool // the member has fetched something
	originFailed bool // for some item
}

// unfinished returns the items that have no result, and their indexes.
func (b *sentBatch) unfinished() (items []Item, indexes []int) {
	for i, item := range b.items {
		if !b.finished[i] {
			items = append(items, item)
			indexes = append(indexes, i)
		}
	}
	return items, indexes
}

// record notes a report of a call for the items with the given indexes, and renumbers its results.
func (b *sentBatch) record(p Progress, indexes []int) Progress {
	b.fetched = b.fetched || p.FetchedBytes > 0
	for i := range p.Results {
		result := &p.Results[i]
		result.Item = indexes[result.Item]
		b.finished[result.Item] = true
		b.originFailed = b.originFailed || result.Reason == Unavailable
	}
	return p
}

// Rooms returns the space that each member has for the datasets. It omits members that do not respond.
func (s *Service) Rooms(ctx context.Context, members []string, datasets []evict.Dataset) map[string][]dataset.Room {
	req := &pullpb.AvailableRequest{Datasets: protoconv.Slice(datasets, evictpb.EncodeDataset)}
	responses, _ := rpc.GatherAll[pullpb.AvailableResponse](ctx, s.cfg.Endpoint, members,
		pullpb.Worker_Available_FullMethodName, req, rpc.Timeout(roomsTimeout))
	rooms := make(map[string][]dataset.Room, len(responses))
	for id, resp := range responses {
		rooms[id] = decodeRooms(resp)
	}
	return rooms
}
