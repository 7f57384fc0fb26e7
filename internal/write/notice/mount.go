package notice

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/internal/write/notice/noticepb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

const (
	// markerBytes exceeds the size of the markers and indexes with which a job completes a checkpoint.
	markerBytes = 64 << 10
	// maxSavers bounds Mount.saved. An entry matters between a save and the deletion that follows it.
	maxSavers = 1024
	// generationTimeout is about what a lookup at the origin takes, which is the alternative.
	generationTimeout = 200 * time.Millisecond
)

// A tenant may add a failure while it uses less than this many times the free space of the table.
// Named failures thus take at most half of what other tenants leave, and summaries two thirds.
const (
	namedShare   = 1
	summaryShare = 2
)

// A Mount implements [writable.Cluster] for one mount. It is safe for concurrent use.
type Mount struct {
	service *Service
	bucket  ring.Key
	scope   []byte
	tenant  uint64
	prefix  string

	mu sync.Mutex
	// saved has the bytes that a process and its descendants stored while a failure was outstanding.
	saved *simplelru.LRU[process.Program, int64]
}

var _ writable.Cluster = (*Mount)(nil)

// Mount returns the view of a mount of prefix. Failures affect only mounts with the same tenant,
// which is empty for the node's own mounts. They are charged to payer.
func (s *Service) Mount(b objstore.Bucket, prefix, tenant, payer string) *Mount {
	endpoint := objstore.Endpoint(b.Origin)
	m := &Mount{
		service: s,
		bucket:  ring.KeyOfName(endpoint, b.Name),
		scope:   hash(tenant, endpoint, b.Name),
		tenant:  uint64(ring.KeyOfName(payer)),
		prefix:  prefix,
	}
	m.saved, _ = simplelru.NewLRU[process.Program, int64](maxSavers, nil) // the size is positive
	return m
}

// hash resists collisions, because tenants choose the names.
func hash(parts ...string) []byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q", parts))
	return sum[:16]
}

// Failed implements [writable.Cluster]. If the tenant has too many failures, it records a summary
// under the name of the prefix, which only a restarted job clears.
func (m *Mount) Failed(ctx context.Context, key string, size int64, writer process.Program) {
	s := m.service
	f := &noticepb.Failure{
		Id:          hash(string(m.scope), key),
		Tenant:      m.tenant,
		Scope:       m.scope,
		Key:         []byte(key),
		PrefixBytes: uint32(len(m.prefix)),
		Size:        size,
		Time:        time.Now().UnixNano(),
		Member:      s.cfg.Endpoint.Self(),
		Job:         m.jobOf(writer),
	}
	if !s.failures.admits(f, namedShare) {
		f.Id = hash(string(m.scope), m.prefix)
		f.Key = []byte(m.prefix)
	}
	if !s.failures.admits(f, summaryShare) {
		s.cfg.Logger.Error("too many prefixes have failed stores, so this one is not protected", "key", key)
		return
	}
	f.Version = max(f.Time, s.failures.version(f.Id)+1)
	// A member trusts its replica for its own failures, so it must learn that one has been replaced.
	var authors []string
	earlier, _ := s.list(ctx, m.bucket, m.query(string(f.Key), false))
	for _, e := range earlier {
		if bytes.Equal(e.Id, f.Id) {
			authors = append(authors, e.Member)
			f.Version = max(f.Version, e.Version+1)
		}
	}
	if err := s.publish(ctx, m.bucket, []*noticepb.Failure{f}, authors); err != nil {
		s.cfg.Logger.Error("cannot record a failed store", "key", key, "error", err)
	}
	// Start times are rounded down, so an immediate restart could seem to precede the failure.
	_ = backoff.Sleep(ctx, 2*process.Tick)
}

// jobOf returns a writer and, unless it has exited, its ancestors.
func (m *Mount) jobOf(writer process.Program) (job []*noticepb.Program) {
	programs := m.ancestors(writer.ID)
	if len(programs) == 0 || programs[0].Started != writer.Started {
		programs = make([]process.Program, 1)
	}
	programs[0] = writer // it has the command line even if it is exiting
	for _, p := range programs {
		job = append(job, &noticepb.Program{Id: p.ID, Started: int64(p.Started), Command: p.Command})
	}
	return job
}

// Stored implements [writable.Cluster].
func (m *Mount) Stored(ctx context.Context, key string, size int64, thread uint32) {
	failures, _ := m.service.list(ctx, m.bucket, m.query(key, false))
	if len(failures) == 0 {
		return
	}
	ancestors := m.ancestors(thread)
	m.mu.Lock()
	for _, p := range ancestors {
		total, _ := m.saved.Get(identity(p))
		m.saved.Add(identity(p), total+size)
	}
	m.mu.Unlock()
	m.clear(ctx, slices.DeleteFunc(failures, func(f *noticepb.Failure) bool { return string(f.Key) != key }))
}

// Protecting implements [writable.Cluster].
func (m *Mount) Protecting(ctx context.Context, key string, thread uint32) writable.Failures {
	return m.outstanding(ctx, m.query(key, false), thread)
}

// Under implements [writable.Cluster].
func (m *Mount) Under(ctx context.Context, dir string, thread uint32) writable.Failures {
	return m.outstanding(ctx, m.query(dir, true), thread)
}

func (m *Mount) query(path string, under bool) *noticepb.ListFailuresRequest {
	return &noticepb.ListFailuresRequest{Scope: m.scope, Path: []byte(path), Under: under}
}

// outstanding clears the matching failures that the job of a thread supersedes, and returns the rest.
func (m *Mount) outstanding(ctx context.Context, req *noticepb.ListFailuresRequest, thread uint32) writable.Failures {
	ancestors := sync.OnceValue(func() []process.Program { return m.ancestors(thread) })
	cleared := make(map[string]int64) // versions by ID; an arbiter may have missed the change
	for {
		failures, total := m.service.list(ctx, m.bucket, req)
		var remaining []*noticepb.Failure
		var restarts []restart
		for _, f := range failures {
			if f.Version <= cleared[string(f.Id)] {
				continue
			}
			remaining = append(remaining, f)
			restarts = append(restarts, m.restartsOf(f, ancestors())...)
		}
		superseded := m.service.confirm(ctx, restarts)
		if len(superseded) == 0 {
			return summarize(remaining, total, req.Path)
		}
		for _, f := range superseded {
			cleared[string(f.Id)] = f.Version
		}
		m.clear(ctx, superseded)
		m.service.cfg.Logger.Info("a restarted job has superseded files that were not stored",
			"files", len(superseded), "first", string(superseded[0].Key))
	}
}

func summarize(failures []*noticepb.Failure, total int, path []byte) writable.Failures {
	if len(failures) == 0 {
		return writable.Failures{}
	}
	first := slices.MinFunc(failures, func(a, b *noticepb.Failure) int { return bytes.Compare(a.Key, b.Key) })
	isPath := func(f *noticepb.Failure) bool { return bytes.Equal(f.Key, path) }
	return writable.Failures{Count: total, First: string(first.Key), HasKey: slices.ContainsFunc(failures, isPath)}
}

func (m *Mount) ancestors(thread uint32) []process.Program {
	return process.Within(func() []process.Program { return m.service.processes.ancestors(thread) })
}

// restartsOf returns the ways in which a caller may be a new run of the job of f. caller lists a
// process and its ancestors.
//
// A new run started after the failure, and either repeats a command of the failed job or has saved
// more than a marker. The rm at the end of the failed script is neither: the script is too old, and
// the rm itself has saved nothing.
func (m *Mount) restartsOf(f *noticepb.Failure, caller []process.Program) (restarts []restart) {
	if len(f.Job) == 0 {
		return nil
	}
	failedAt := m.service.processes.uptime() - time.Since(time.Unix(0, f.Time))
	var repeated []*noticepb.Program
	hasSaved := false
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range caller {
		if p.Started <= failedAt {
			break
		}
		saved, ok := m.saved.Peek(identity(p))
		hasSaved = hasSaved || ok && saved >= min(f.Size/2, markerBytes)
		for _, old := range f.Job {
			if p.Command != 0 && old.Command == p.Command {
				repeated = append(repeated, old)
			}
		}
	}
	if len(repeated) > 0 {
		restarts = append(restarts, restart{f, append(repeated, f.Job[0])})
	}
	if hasSaved {
		restarts = append(restarts, restart{f, oldRun(f.Job, caller)})
	}
	return restarts
}

// oldRun returns the processes of a failed job that may still go on to delete something: the writer
// and the scripts above it. It leaves out what has also launched the caller, and the top of the
// session, which may be the shell of a terminal that stays open.
func oldRun(job []*noticepb.Program, caller []process.Program) []*noticepb.Program {
	end := 1
	for end < len(job)-1 {
		isSame := func(p process.Program) bool { return p.ID == job[end].Id && int64(p.Started) == job[end].Started }
		if slices.ContainsFunc(caller, isSame) {
			break
		}
		end++
	}
	return job[:end]
}

// identity drops the command, which changes with exec.
func identity(p process.Program) process.Program {
	return process.Program{ID: p.ID, Started: p.Started}
}

// clear removes failures, unless their keys have failed again since.
func (m *Mount) clear(ctx context.Context, failures []*noticepb.Failure) {
	if len(failures) == 0 {
		return
	}
	var records []*noticepb.Failure
	var authors []string
	for _, f := range failures {
		records = append(records, &noticepb.Failure{Id: f.Id, Version: f.Version + 1})
		authors = append(authors, f.Member)
	}
	_ = m.service.publish(ctx, m.bucket, records, authors) // fails only if the local table lacks them
}

// Generation implements [writable.Cluster].
func (m *Mount) Generation(ctx context.Context) uint64 {
	req := &noticepb.GenerationRequest{Bucket: uint64(m.bucket)}
	arbiter := m.service.client(m.service.arbiters(m.bucket)[0])
	resp, _ := arbiter.Generation(ctx, req, rpc.Timeout(generationTimeout)) // an error gives 0
	return resp.GetGeneration()
}

// Advance implements [writable.Cluster]. It tells all arbiters, because nodes may disagree about
// which is the first.
func (m *Mount) Advance(ctx context.Context) {
	req := &noticepb.GenerationRequest{Bucket: uint64(m.bucket), Advance: true}
	advance := func(ctx context.Context, member string) (*noticepb.GenerationResponse, error) {
		return m.service.client(member).Generation(ctx, req)
	}
	arbiters := m.service.awaitArbiters(ctx, m.bucket)
	ask(ctx, arbiters, len(arbiters), advance)
}
