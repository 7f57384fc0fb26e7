package peer

import (
	"testing"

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
