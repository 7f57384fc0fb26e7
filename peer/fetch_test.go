package peer

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/transfer"
)

func TestRoleOf(t *testing.T) {
	for level, want := range map[chunk.Level]role{
		levelRoot + 1: roleRelay, levelRoot: roleRelay, levelRoot - 1: roleForwarder, levelStandIn - 1: roleActingOwner,
	} {
		if got := roleOf(chunk.Request{From: "n1", Level: level}); got != want {
			t.Errorf("for a member, at level %d: role %d, want %d", level, got, want)
		}
		if got := roleOf(chunk.Request{Level: level}); got != roleReader {
			t.Errorf("for this node, at level %d: role %d, want the reader", level, got)
		}
	}
}

func TestChooseRetry(t *testing.T) {
	spent := retries{corrupt: []uint32{1}, busy: maxBusyRetries, stalls: maxStallRetries}
	for _, c := range []struct {
		tried                  retries
		err                    error
		progressed, hasTimeout bool
		want                   retry
	}{
		{tried: spent, err: &transfer.CorruptError{Block: 2}, want: retryCorrupt},
		{tried: spent, err: &transfer.CorruptError{Block: 1}, want: retryNever},
		{err: transfer.ErrBusy, want: retryBusy},
		{tried: spent, err: transfer.ErrBusy, want: retryNever},
		{err: transfer.ErrUnreachable, want: retryIfLoaded},
		{tried: spent, err: transfer.ErrUnreachable, progressed: true, want: retryInterrupted},
		{tried: spent, err: transfer.ErrNoProgress, progressed: true, hasTimeout: true, want: retryInterrupted},
		{tried: spent, err: transfer.ErrNoProgress, progressed: true, want: retryNever},
		{tried: spent, err: transfer.ErrMalformed, progressed: true, hasTimeout: true, want: retryNever},
	} {
		if got := c.tried.choose(c.err, c.progressed, c.hasTimeout); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}

func TestDelayByMember(t *testing.T) {
	for err, want := range map[error]bool{
		transfer.ErrUnreachable: true, transfer.ErrUnresponsive: true, transfer.ErrBusy: true, errSlowMember: true,
		transfer.ErrNoProgress: false, chunk.ErrOriginUnreachable: false,
	} {
		if got := isDelayByMember(err); got != want {
			t.Errorf("%v: got %t", err, got)
		}
	}
}

func TestRequestsToOneMember(t *testing.T) {
	for name, tt := range map[string]struct {
		prepare   func(*cluster, *fetch)
		want      error
		delivered int
		blamed    bool // the wait is attributed to peers
	}{
		"two gaps": {prepare: func(_ *cluster, f *fetch) { f.have[3] = true }, delivered: 7},
		"dead": {want: transfer.ErrUnreachable, blamed: true, prepare: func(c *cluster, _ *fetch) {
			c.net.kill("n0:1")
		}},
		"corrupts each block once": {want: chunk.ErrCorrupt, delivered: 3, prepare: func(c *cluster, _ *fetch) {
			n := c.nodes["n0"]
			n.corrupt = func(b *chunk.BlockRef) {
				n.mu.Lock()
				defer n.mu.Unlock()
				if !slices.Contains(n.suspects, b.Index) {
					b.CRC++
				}
			}
		}},
		"stalls once, for too long": {want: transfer.ErrNoProgress, delivered: 1, prepare: func(c *cluster, f *fetch) {
			f.req.ProgressTimeout = time.Second
			var stalled atomic.Bool
			c.nodes["n0"].beforeSend = func(ctx context.Context, index uint32) error {
				if index == 1 && !stalled.Swap(true) {
					return backoff.Sleep(ctx, time.Hour)
				}
				return nil
			}
		}},
	} {
		inCluster(t, 2, 512<<10, func(t *testing.T, c *cluster) {
			delivered := 0
			req := chunk.Request{Object: c.object, ID: c.object.ID(), Span: chunk.Span{Count: 8}}
			f := c.nodes["n1"].peers.newFetch(req, func(chunk.Block) error {
				delivered++
				return nil
			})
			tt.prepare(c, f)
			trace := new(activity.Trace)
			trace.Set(activity.Origin)
			owner := source{ID: "n0", Addr: "n0:1", level: levelRoot}
			err := f.request(activity.With(t.Context(), trace), owner)
			cause, _ := trace.Current()
			if !errors.Is(err, tt.want) || delivered != tt.delivered || (tt.blamed && cause != activity.Peers) {
				t.Errorf("%s: got %v after %d blocks, and blamed %v", name, err, delivered, cause)
			}
		})
	}
}
