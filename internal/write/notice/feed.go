package notice

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/internal/write/notice/noticepb"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

// A feed carries changes from writable mounts to read-only ones:
//
//	writer --Announce--> 3 holders <--Follow-- relay <--Follow-- reader
//
// A reader asks only when a program uses a mount, so idle mounts cost nothing. In a large cluster it asks the relay of
// its group, so that the holder serves a few dozen relays instead of thousands of readers.
const (
	// feedCount bounds the memory of the logs. Buckets that share a feed only share its traffic.
	feedCount = 16
	// maxLag is how far behind a node may be when it answers a lookup. The kernel keeps that answer for 250 ms at most,
	// so a change shows within a second.
	maxLag = 600 * time.Millisecond
	// followLag is the lag at which a node in use asks again, so that no lookup has to wait.
	followLag = 350 * time.Millisecond
	// relayLag is how far behind a relay may be.
	relayLag = 100 * time.Millisecond
	// groupSize is the number of members for each relay.
	groupSize = 128
	// maxUnsent bounds the changes that wait for a slow holder.
	maxUnsent = maxLogged
)

type feed struct {
	holders counter
	index   uint32
	log     *changeLog

	// The times are in nanoseconds since Service.started.
	currentAt atomic.Int64 // the log has all changes that were announced by then
	askedAt   atomic.Int64
	isFailing atomic.Bool // the last request failed or is late, so lookups do not wait for the next

	mu      sync.Mutex
	cursor  *noticepb.Cursor
	request chan struct{}       // closed when the running request ends; nil if there is none
	unsent  map[string][]change // by holder; a key is present while a goroutine sends
}

func newFeed(s *Service, index uint32) *feed {
	f := &feed{
		holders: counter{Service: s, key: ring.KeyOfName("changes", strconv.Itoa(int(index)))},
		index:   index, log: newChangeLog(), unsent: make(map[string][]change),
	}
	f.currentAt.Store(int64(-time.Hour))
	f.askedAt.Store(int64(-time.Hour))
	return f
}

func (f *feed) now() time.Duration { return time.Since(f.holders.started) }

func (f *feed) lag() time.Duration { return f.now() - time.Duration(f.currentAt.Load()) }

// announce sends changes to the holders in the background. Those that arrive during a call share the next one.
func (f *feed) announce(hashes []uint64) {
	now := time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, member := range f.holders.holders() {
		queue, isSending := f.unsent[member]
		for _, hash := range hashes[:min(len(hashes), maxUnsent-len(queue))] {
			queue = append(queue, change{hash, now})
		}
		f.unsent[member] = queue
		if !isSending {
			go f.send(member)
		}
	}
}

// send delivers the changes for a holder until there are none. After an error they are lost, and the TTL applies.
func (f *feed) send(member string) {
	for {
		f.mu.Lock()
		queue := f.unsent[member]
		f.unsent[member] = nil
		if len(queue) == 0 {
			delete(f.unsent, member)
			f.mu.Unlock()
			return
		}
		f.mu.Unlock()
		req := &noticepb.AnnounceRequest{Feed: f.index, Changes: new(noticepb.Changes)}
		for _, c := range queue {
			encode(req.Changes, c)
		}
		_, _ = f.holders.client(member).Announce(context.Background(), req, rpc.Timeout(advanceTimeout))
	}
}

// isCurrent reports whether a lookup may go on at once. It starts a request if the next one would have to wait.
func (f *feed) isCurrent() bool {
	lag := f.lag()
	if lag > followLag && f.now()-time.Duration(f.askedAt.Load()) > followLag {
		f.follow(true)
	}
	return lag <= maxLag || f.isFailing.Load()
}

// await waits until the log lags by no more than limit, or a request has failed.
func (f *feed) await(ctx context.Context, limit time.Duration, useRelay bool) {
	if f.lag() <= limit {
		return
	}
	done := f.follow(useRelay)
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(readTimeout): // the TTL still applies
		f.isFailing.Store(true)
	}
}

// follow asks for the latest changes, unless a request is running. The channel is closed when the request ends.
func (f *feed) follow(useRelay bool) <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.request != nil {
		return f.request
	}
	done := make(chan struct{})
	f.request = done
	start := f.now()
	f.askedAt.Store(int64(start))
	req := &noticepb.FollowRequest{Feed: f.index, Cursor: f.cursor}
	go func() {
		defer close(done)
		resp, err := f.ask(req, useRelay)
		f.log.add(resp.GetChanges())
		f.isFailing.Store(err != nil)
		f.mu.Lock()
		defer f.mu.Unlock()
		f.request = nil
		if err == nil {
			f.cursor = resp.GetCursor()
			f.currentAt.Store(int64(start) - resp.GetLagNanos())
		}
	}()
	return done
}

// ask sends req to this node's relay, or else to the first holder that responds. A holder needs no request.
func (f *feed) ask(req *noticepb.FollowRequest, useRelay bool) (resp *noticepb.FollowResponse, err error) {
	cfg := f.holders.cfg
	members := f.holders.holders()
	relay := ""
	if useRelay && members[0] != cfg.Endpoint.Self() {
		relay = f.relay()
	}
	if relay != "" && relay != cfg.Endpoint.Self() {
		members = append([]string{relay}, members...)
	}
	err = errNoHolder
	for _, member := range members {
		if member == cfg.Endpoint.Self() {
			return new(noticepb.FollowResponse), nil
		}
		if !cfg.Available(member) {
			continue
		}
		req.Relay = member == relay
		resp, err = f.holders.client(member).Follow(context.Background(), req, rpc.Timeout(2*readTimeout))
		if err == nil {
			break
		}
	}
	return resp, err
}

// relay returns the member that follows the feed for this node's group, or "" if the cluster is small.
func (f *feed) relay() string {
	cfg := f.holders.cfg
	groups := uint64(cfg.Table().Len() / groupSize)
	if groups < 2 {
		return ""
	}
	group := uint64(ring.KeyOfName("group", cfg.Endpoint.Self())) % groups
	key := ring.KeyOfName(strconv.FormatUint(uint64(f.holders.key), 16), strconv.FormatUint(group, 10))
	return counter{Service: f.holders.Service, key: key}.holders()[0]
}

func (s *server) Announce(_ context.Context, req *noticepb.AnnounceRequest) (*noticepb.AnnounceResponse, error) {
	s.feeds[req.Feed%feedCount].log.add(req.Changes)
	return new(noticepb.AnnounceResponse), nil
}

func (s *server) Follow(ctx context.Context, req *noticepb.FollowRequest) (*noticepb.FollowResponse, error) {
	f := s.feeds[req.Feed%feedCount]
	resp := new(noticepb.FollowResponse)
	if req.Relay {
		f.await(ctx, relayLag, false)
		resp.LagNanos = int64(f.lag())
		if f.lag() > followLag {
			return nil, errNoHolder
		}
	}
	resp.Changes, resp.Cursor = f.log.since(req.Cursor)
	return resp, nil
}
