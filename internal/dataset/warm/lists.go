package warm

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	maxStoredListBytes = 2 * MaxListBytes // per member
	listMessageBytes   = 1 << 20
)

// A listStore keeps the compressed lists of running jobs.
type listStore struct {
	endpoint *rpc.Endpoint

	mu    sync.Mutex
	lists map[string]sharedList // by checksum
	bytes int64                 // stored or being downloaded
}

type sharedList struct {
	data []byte
	refs int
}

func newListStore(endpoint *rpc.Endpoint) *listStore {
	return &listStore{endpoint: endpoint, lists: make(map[string]sharedList)}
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
		s.bytes -= int64(len(old.data))
		delete(s.lists, sum)
		if refs := old.refs + delta; refs > 0 {
			s.lists[sum] = sharedList{data, refs}
			s.bytes += int64(len(data))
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
	defer s.reserve(-spec.ListBytes)
	if s.reserve(spec.ListBytes) > maxStoredListBytes {
		return nil, fmt.Errorf("the lists of running jobs exceed %d MiB; wait for a job to end", maxStoredListBytes>>20)
	}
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

func (s *listStore) reserve(n int64) (total int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bytes += n
	return s.bytes
}
