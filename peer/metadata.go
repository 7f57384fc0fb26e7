package peer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/peerpb"
	"github.com/shardwell/shardwell/peer/rpc/rpcerr"
	"github.com/shardwell/shardwell/peer/transfer"
)

// Head implements [objstore.MetadataSource] by querying the owner of the key. It returns
// [chunk.ErrNotCached] if this node should query the origin itself.
func (p *Peers) Head(
	ctx context.Context, a chunk.Access, q objstore.Query, key string,
) (objstore.Info, time.Duration, error) {
	var reply *peerpb.HeadReply
	as := p.presign(ctx, q.Bucket, a,
		func(by objstore.Presigner) (string, error) { return by.PresignHead(ctx, key, presignTTL) })
	err := p.callOwner(ctx, a, q, key, func(ctx context.Context, c peerpb.PeerClient) error {
		var err error
		reply, err = c.Head(ctx, &peerpb.HeadRequest{
			Bucket: bucketOut(q.Bucket), Key: []byte(key), MaxAgeNanos: int64(q.MaxAge), Hops: uint32(q.Hops + 1),
			Identity: string(as.Identity), PresignedUrl: as.Presigned.Secret(),
		})
		return err
	})
	age := accountFor(q, reply, err)
	if err != nil {
		return objstore.Info{}, age, err
	}
	info, err := infoIn(reply.GetInfo())
	return info, age, err
}

// List implements [objstore.MetadataSource] by querying the owner of the requested page. Each page has its own owner,
// so a large directory is spread over the cluster. List returns [chunk.ErrNotCached] if this node should query the
// origin itself.
func (p *Peers) List(
	ctx context.Context, a chunk.Access, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	var reply *peerpb.ListPageReply
	as := p.presign(ctx, q.Bucket, a,
		func(by objstore.Presigner) (string, error) { return by.PresignList(ctx, req, presignTTL) })
	err := p.callOwner(ctx, a, q, req.Prefix+"\x00"+req.Token, func(ctx context.Context, c peerpb.PeerClient) error {
		var err error
		reply, err = c.ListPage(ctx, &peerpb.ListPageRequest{
			Bucket: bucketOut(q.Bucket), Prefix: []byte(req.Prefix), Delimiter: req.Delimiter, Token: []byte(req.Token),
			Limit: uint32(req.Limit), MaxAgeNanos: int64(q.MaxAge), Hops: uint32(q.Hops + 1),
			Identity: string(as.Identity), PresignedUrl: as.Presigned.Secret(),
		})
		return err
	})
	age := accountFor(q, reply, err)
	if err != nil {
		return objstore.Page{}, age, err
	}
	page, err := pageIn(reply)
	return page, age, err
}

// witnessMaxAge lets the nodes that ask one member at the same time share a request.
const witnessMaxAge = time.Second

// HeadFromPeers checks whether the origin is up by asking a few other members to send it a HEAD request. It returns nil
// as soon as one member gets an answer, even "not found" or "access denied". If no member gets an answer, it returns an
// error that matches [objstore.ErrUnavailable]. Each node asks a different set of members.
func (p *Peers) HeadFromPeers(ctx context.Context, a chunk.Access, b objstore.Bucket, key string) error {
	request := &peerpb.HeadRequest{
		Bucket: bucketOut(b), Key: []byte(key), MaxAgeNanos: int64(witnessMaxAge), Hops: chunk.MaxHops,
		Identity: string(a.Identity),
	}
	head := func(ctx context.Context, c peerpb.PeerClient) error {
		_, err := c.Head(ctx, request)
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var (
		calls    sync.WaitGroup
		answered atomic.Bool
	)
	for _, id := range p.cfg.Ring.NameOwners(p.cfg.Ring.KeyOfName(p.cfg.Self), nil) {
		if id == p.cfg.Self {
			continue
		}
		m, ok := p.acquire(id)
		if !ok {
			continue
		}
		calls.Go(func() {
			// The result is not reported: a slow origin must not count against the member.
			err := p.monitoredCall(ctx, source{Member: m}, lookupIn(b, a.Identity), head)
			if err == nil || errors.Is(err, objstore.ErrNotExist) || errors.Is(err, objstore.ErrPermission) {
				answered.Store(true)
				cancel()
			}
		})
	}
	calls.Wait()
	if !answered.Load() {
		return errOriginOutage
	}
	return nil
}

// metadataKey returns the name under which a metadata request is placed on the ring. A bucket that is
// listed as a whole has one owner for all its requests.
func metadataKey(b objstore.Bucket, name string) string {
	if b.Traits().ListsWhole {
		name = ""
	}
	return b.Origin + "\x00" + b.Name + "\x00" + name
}

// A call performs one RPC.
type call func(context.Context, peerpb.PeerClient) error

// callOwner tries the relay for name, if there is one, and then the owner and its successors. A relay
// treats the request like one for a name that it does not own: it uses its cache or forwards it.
func (p *Peers) callOwner(ctx context.Context, a chunk.Access, q objstore.Query, name string, do call) error {
	if q.Hops >= chunk.MaxHops {
		return chunk.ErrNotCached
	}
	noRoute := false
	key := p.cfg.Ring.KeyOfName(metadataKey(q.Bucket, name))
	lookup := lookupIn(q.Bucket, a.Identity)
	owners := p.withoutSlow(p.cfg.Ring.NameOwners(key, nil), lookup)
	candidates := owners
	relay := p.metadataRelay(q, name, key, owners)
	if relay != "" {
		candidates = slices.Concat([]string{relay}, owners)
	}
	for i, id := range candidates {
		if id == p.cfg.Self {
			if p.originUnreachable(q.Bucket) {
				continue
			}
			break
		}
		m, ok := p.acquire(id)
		if !ok {
			continue
		}
		src := source{Member: m, standIn: id != relay && id != owners[0]}
		if src.standIn {
			p.stats.Failovers.Add(1)
		}
		silence := time.AfterFunc(health.MinTimeout, func() { p.prepareFailover(id, candidates[i+1:]) })
		err := p.monitoredCall(ctx, src, lookup, do) // a forwarded request keeps its sender's deadline
		silence.Stop()
		p.report(ctx, id, err)
		if err == nil || isFinal(ctx, err) {
			return err
		}
		noRoute = noRoute || errors.Is(err, chunk.ErrOriginUnreachable)
		p.cfg.Logger.Log(ctx, levelOfFailure(err), "metadata request to peer failed",
			"bucket", q.Bucket.Name, "name", name, "peer", id, "error", err)
	}
	if noRoute && p.originDegraded(q.Bucket) {
		return errOriginOutage
	}
	return chunk.ErrNotCached
}

// prepareFailover starts health checks of the successors if the member id is silent. The owners of a name can be in any
// zone, so a network partition may cut off several of them at once.
func (p *Peers) prepareFailover(id string, successors []string) {
	if p.health.Member(id).Idle() >= health.MinTimeout {
		p.health.Prepare(successors, standInTimeout)
	}
}

// An originError is an error that a peer received from the origin, possibly some time ago.
type originError struct {
	*transfer.RemoteError
	detail *peerpb.ErrorAge // may be nil
}

func (e originError) Unwrap() error { return e.RemoteError }

// newOriginError converts the decoded error of a member's handler.
func newOriginError(member string, err error) originError {
	class, _ := transfer.ClassOf(err)
	remote := &transfer.RemoteError{Peer: member, Class: transfer.ErrorOfClass(class), Message: err.Error()}
	for _, detail := range rpcerr.Details(err) {
		age, ok := detail.(*peerpb.ErrorAge)
		if ok {
			return originError{RemoteError: remote, detail: age}
		}
	}
	return originError{RemoteError: remote}
}

// An answer is a peer's response, or the detail of its error.
type answer interface {
	GetAgeNanos() int64
	GetOriginRequests() int64
}

// accountFor counts in q the origin requests that a peer made for its response or error. It returns the age of that
// response or error.
func accountFor(q objstore.Query, a answer, err error) time.Duration {
	if origin, ok := errors.AsType[originError](err); ok {
		a = origin.detail
	}
	q.CountRequests(a.GetOriginRequests())
	return time.Duration(max(0, a.GetAgeNanos()))
}

// call performs an RPC on m and translates its error.
func (p *Peers) call(parent context.Context, m Member, timeout time.Duration, do call) error {
	ctx, cancel := context.WithTimeout(parent, timeout)
	defer cancel()
	c, err := p.calls.to(m)
	if err != nil {
		return fmt.Errorf("call peer %s: %w: %w", m.ID, transfer.ErrUnreachable, err)
	}
	err = rpcerr.Decode(do(ctx, c.client))
	switch {
	case parent.Err() != nil:
		return fmt.Errorf("call peer %s: %w", m.ID, context.Cause(parent))
	case err == nil:
		return nil
	case rpcerr.FromHandler(err):
		return newOriginError(m.ID, err)
	}
	switch status.Code(err) {
	case codes.Unauthenticated:
		message := status.Convert(err).Message()
		return &transfer.RemoteError{Peer: m.ID, Class: transfer.ErrMisdirected, Message: message}
	case codes.DeadlineExceeded: // the cause may be a slow origin
		return fmt.Errorf("call peer %s: %w", m.ID, transfer.ErrNoProgress)
	case codes.Unavailable:
		return fmt.Errorf("call peer %s: %w: %w", m.ID, transfer.ErrUnreachable, err)
	}
	return &transfer.RemoteError{Peer: m.ID, Class: transfer.ErrRemote, Message: status.Convert(err).Message()}
}

func bucketOut(b objstore.Bucket) *peerpb.Bucket {
	return &peerpb.Bucket{Origin: b.Origin, Name: b.Name}
}

func bucketIn(b *peerpb.Bucket) objstore.Bucket {
	return objstore.Bucket{Origin: b.GetOrigin(), Name: b.GetName()}
}

func infoOut(i objstore.Info) *peerpb.Info {
	out := &peerpb.Info{Key: []byte(i.Key), Size: i.Size, Etag: []byte(i.ETag), LinkTarget: []byte(i.LinkTarget)}
	out.FileTimeUnixNano = i.FileTime
	out.WriteId = i.WriteID
	out.Withheld = i.Withheld
	if !i.ModTime.IsZero() {
		out.ModTimeUnixNano = i.ModTime.UnixNano()
	}
	return out
}

// infoIn decodes and validates object metadata.
func infoIn(i *peerpb.Info) (objstore.Info, error) {
	if i == nil || i.Size < 0 || i.Size > chunk.MaxObjectBytes || len(i.Key) > chunk.MaxKeyBytes ||
		len(i.Etag) > chunk.MaxETagBytes || len(i.LinkTarget) > objstore.MaxTargetBytes {
		return objstore.Info{}, fmt.Errorf("%w: invalid object metadata", transfer.ErrMalformed)
	}
	out := objstore.Info{Key: string(i.Key), Size: i.Size, ETag: string(i.Etag), LinkTarget: string(i.LinkTarget)}
	out.FileTime = i.FileTimeUnixNano
	out.WriteID = i.WriteId
	out.Withheld = i.Withheld & 0o077
	if i.ModTimeUnixNano != 0 {
		out.ModTime = time.Unix(0, i.ModTimeUnixNano)
	}
	return out, nil
}

func pageIn(r *peerpb.ListPageReply) (objstore.Page, error) {
	page := objstore.Page{Next: string(r.Next)}
	if r.OriginTimeUnixNano != 0 {
		page.Clock = objstore.ClockAt(time.Unix(0, r.OriginTimeUnixNano))
	}
	for _, o := range r.Objects {
		info, err := infoIn(o)
		if err != nil {
			return objstore.Page{}, err
		}
		page.Objects = append(page.Objects, info)
	}
	for _, pre := range r.Prefixes {
		page.Prefixes = append(page.Prefixes, string(pre))
	}
	for _, key := range r.Skipped {
		page.Skipped = append(page.Skipped, string(key))
	}
	return page, nil
}

func pageOut(p objstore.Page) *peerpb.ListPageReply {
	r := &peerpb.ListPageReply{Next: []byte(p.Next)}
	if now := p.Clock.Now(); !now.IsZero() {
		r.OriginTimeUnixNano = now.UnixNano()
	}
	for _, o := range p.Objects {
		r.Objects = append(r.Objects, infoOut(o))
	}
	for _, pre := range p.Prefixes {
		r.Prefixes = append(r.Prefixes, []byte(pre))
	}
	for _, key := range p.Skipped {
		r.Skipped = append(r.Skipped, []byte(key))
	}
	return r
}
