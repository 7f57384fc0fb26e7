package warm

import (
	"context"
	"errors"
	"sync"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/peer/rpc"
)

const listMessageBytes = 1 << 20

var errListMemory = errors.New("the lists of running jobs exceed the node's --memory; wait for a job to end")

// A listStore keeps the compressed lists of running jobs.
type listStore struct {
	endpoint *rpc.Endpoint
	memory   *budget.Account // for lists that are stored or being downloaded

	mu    sync.Mutex
	lists map[string]sharedList // by checksum
}

type sharedList struct {
	data []byte
	refs int
}

func newListStore(cfg *Config) *listStore {
	memory := cfg.Budget.Open(budget.Admin).Account(budget.Memory)
	return &listStore{endpoint: cfg.Endpoint, memory: memory, lists: make(map[string]sharedList)}
}

func (s *listStore) get(sum string) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lists[sum].data
}

// share stores a list until release is called.
func (s *listStore) share(sum string, data []byte) (release func()) {
	addRef := func(delta int) {
		s.mu.Lock()
		defer s.mu.Unlock()
		old := s.lists[sum]
		s.memory.Release(int64(len(old.data)))
		delete(s.lists, sum)
		if refs := old.refs + delta; refs > 0 {
			s.lists[sum] = sharedList{data, refs}
			s.memory.Force(int64(len(data))) // the caller has checked that it fits
		}
	}
	addRef(1)
	return func() { addRef(-1) }
}

// load returns the list of spec, downloading it from a member if necessary. It calls progress after
// each message. The caller verifies the checksum.
func (s *listStore) load(ctx context.Context, from string, spec Spec, progress func() error) (list []byte, err error) {
	if list := s.get(spec.ListSum); int64(len(list)) == spec.ListBytes {
		return list, nil
	}
	if spec.ListBytes < 0 || spec.ListBytes > MaxListBytes {
		return nil, errors.New("list size out of range")
	}
	if !s.memory.Charge(spec.ListBytes) {
		return nil, errListMemory
	}
	defer s.memory.Release(spec.ListBytes)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req := &warmpb.ReadListRequest{Sum: spec.ListSum}
	stream, err := warmpb.NewJobsClient(s.endpoint.Conn(from)).ReadList(ctx, req, rpc.Timeout(jobTimeout))
	if err != nil {
		return nil, err
	}
	err = rpc.ForEach(stream, func(resp *warmpb.ReadListResponse) error {
		list = append(list, resp.GetData()...)
		if int64(len(list)) > spec.ListBytes {
			return errors.New("list is longer than announced")
		}
		return progress()
	})
	return list, err
}
