package peer

import (
	"context"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/peerpb"
)

const (
	// minSurveyObjects is the fewest objects for which a call replaces the requests for blocks.
	minSurveyObjects = 2
	// maxSurveyObjects bounds the disk lookups of one call. It covers a batch of a warm-up.
	maxSurveyObjects = 1024
	// surveyTimeout allows about 2 ms for each of those lookups.
	surveyTimeout = 2 * time.Second
)

// Survey prepares this node to fetch many objects of one chunk each. A fetch asks the chunk's earlier owners before it
// uses the origin, and for a small object those requests cost more than the download. Survey instead asks each earlier
// owner once about all the objects. Until forget is called, a fetch skips the members that had no part of its object.
// A member that fails to answer is asked for each object as usual.
//
// The answers stay useful while this node is the owner, because other members get the objects only through it.
func (p *Peers) Survey(ctx context.Context, objects []chunk.Object) (forget func()) {
	lacking := make(map[chunk.ObjectID][]string)
	var mu sync.Mutex
	var calls sync.WaitGroup
	for id, question := range p.surveyQuestions(objects) {
		m, ok := p.acquire(id)
		if !ok || len(question) < minSurveyObjects {
			continue
		}
		calls.Go(func() {
			absent := p.absentFrom(ctx, m, question)
			mu.Lock()
			defer mu.Unlock()
			for _, object := range absent {
				lacking[object] = append(lacking[object], id)
			}
		})
	}
	calls.Wait()
	for object, members := range lacking {
		p.surveyed.Store(object, members)
	}
	return func() {
		for object := range lacking {
			p.surveyed.Delete(object)
		}
	}
}

// surveyQuestions returns, by member ID, the objects for which a fetch would ask that member as an earlier owner.
func (p *Peers) surveyQuestions(objects []chunk.Object) map[string][]chunk.ObjectID {
	questions := make(map[string][]chunk.ObjectID)
	anyTenant := chunk.Access{Identity: chunk.NoIdentity}
	for _, obj := range objects {
		req := chunk.Request{Object: obj, ID: obj.ID(), Span: chunk.Span{Count: 1}, Access: anyTenant}
		if p.cfg.Geometry.Chunks(obj.Size) != 1 || !p.Owned(req) {
			continue
		}
		for _, id := range p.cfg.Ring.EarlierOwners(p.cfg.Ring.KeyOfBlocks(obj, req.ID, req.Span), nil) {
			if id != p.cfg.Self && p.slowOwner(id, req) == nil && len(questions[id]) < maxSurveyObjects {
				questions[id] = append(questions[id], req.ID)
			}
		}
	}
	return questions
}

// absentFrom returns the objects that m confirms not to have. It returns none if the call fails.
func (p *Peers) absentFrom(ctx context.Context, m Member, objects []chunk.ObjectID) (absent []chunk.ObjectID) {
	req := new(peerpb.SurveyRequest)
	for i := range objects {
		req.ObjectIds = append(req.ObjectIds, objects[i][:])
	}
	var reply *peerpb.SurveyReply
	err := p.call(ctx, m, surveyTimeout, func(ctx context.Context, c peerpb.PeerClient) (err error) {
		reply, err = c.Survey(ctx, req)
		return err
	})
	if err != nil || len(reply.Absent) != len(objects) {
		return nil
	}
	for i, object := range objects {
		if reply.Absent[i] {
			absent = append(absent, object)
		}
	}
	return absent
}

// knownToLack returns the members that a current survey has found to have no part of an object.
func (p *Peers) knownToLack(object chunk.ObjectID) []string {
	members, ok := p.surveyed.Load(object)
	if !ok {
		return nil
	}
	return members.([]string)
}

// Survey answers the survey of another member.
func (s *metadataService) Survey(ctx context.Context, r *peerpb.SurveyRequest) (*peerpb.SurveyReply, error) {
	s.cfg.Stats.CallsServed.Add(1)
	if len(r.ObjectIds) > maxSurveyObjects {
		return nil, errMalformed
	}
	inventory, ok := s.cfg.Blocks.(chunk.Inventory)
	reply := &peerpb.SurveyReply{Absent: make([]bool, len(r.ObjectIds))}
	for i, id := range r.ObjectIds {
		if len(id) != len(chunk.ObjectID{}) {
			return nil, errMalformed
		}
		reply.Absent[i] = ok && ctx.Err() == nil && inventory.Lacks(chunk.ObjectID(id))
	}
	return reply, nil
}
