package warm

import (
	"context"
	"errors"
	"slices"

	"google.golang.org/grpc"

	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// jobServer implements the Jobs service.
type jobServer struct {
	warmpb.UnimplementedJobsServer
	table *jobTable
}

func (s jobServer) Put(req *warmpb.PutRequest, out warmpb.Jobs_PutServer) (err error) {
	job := DecodeJob(req.GetJob())
	if !validID(job.ID) {
		return errors.New("malformed job ID")
	}
	var list []byte
	if job.State == Running {
		heartbeat := func() error { return out.Send(&warmpb.PutResponse{}) }
		list, err = s.table.lists.load(out.Context(), req.GetFrom(), job.Spec, heartbeat)
		if err != nil {
			return err
		}
		if s.table.get(job.ID).State != Running {
			if err := job.Spec.Validate(list); err != nil {
				return err
			}
		}
	}
	merged, joined, err := s.table.put(job, list, req.GetSubmit())
	if err != nil {
		return err
	}
	return out.Send(&warmpb.PutResponse{Job: EncodeJob(merged), Joined: joined})
}

func (s jobServer) Get(_ context.Context, req *warmpb.GetRequest) (*warmpb.GetResponse, error) {
	job := s.table.get(req.GetId())
	if job.ID == "" {
		return &warmpb.GetResponse{}, nil
	}
	return &warmpb.GetResponse{Job: EncodeJob(job)}, nil
}

func (s jobServer) List(context.Context, *warmpb.ListRequest) (*warmpb.ListResponse, error) {
	return &warmpb.ListResponse{Jobs: protoconv.Slice(s.table.summaries(), EncodeJob)}, nil
}

func (s jobServer) ReadList(req *warmpb.ReadListRequest, out warmpb.Jobs_ReadListServer) error {
	for data := range slices.Chunk(s.table.lists.get(req.GetSum()), listMessageBytes) {
		if err := out.Send(&warmpb.ReadListResponse{Data: data}); err != nil {
			return err
		}
	}
	return nil
}

// callPut sends a job to one replica and returns the response that follows the heartbeats.
func callPut(ctx context.Context, conn grpc.ClientConnInterface, req *warmpb.PutRequest) (*warmpb.PutResponse, error) {
	stream, err := warmpb.NewJobsClient(conn).Put(ctx, req, rpc.Timeout(jobTimeout))
	if err != nil {
		return nil, err
	}
	var last *warmpb.PutResponse
	err = rpc.ForEach(stream, func(resp *warmpb.PutResponse) error {
		last = resp
		return nil
	})
	return last, err
}

// replicateJob sends a job to replicas. It returns the merged record or the error of each.
func replicateJob(ctx context.Context, e *rpc.Endpoint, replicas []string, job Job) (map[string]Job, map[string]error) {
	req := &warmpb.PutRequest{Job: EncodeJob(job), From: e.Self()}
	return rpc.Gather(e, replicas, func(conn grpc.ClientConnInterface) (Job, error) {
		resp, err := callPut(ctx, conn, req)
		return DecodeJob(resp.GetJob()), err
	})
}
