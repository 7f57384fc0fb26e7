package auth

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// failingHeads answers each HEAD with err, and records its query.
type failingHeads struct {
	objstore.MetadataSource
	err   error
	query objstore.Query
}

func (h *failingHeads) Head(
	_ context.Context, _ chunk.Access, q objstore.Query, _ string,
) (objstore.Info, time.Duration, error) {
	h.query = q
	return objstore.Info{}, 0, h.err
}

func TestAuthorizeVersionWithoutTheCurrentOne(t *testing.T) {
	old := objstore.Info{Key: "k", Size: 4, ETag: chunk.Version{ETag: "old", ID: "1"}.String()}
	for _, c := range []struct {
		creds      Credentials
		info       objstore.Info
		head, want error
		maxAge     time.Duration // of the HEAD, if there is one
	}{
		{keys("alice"), old, objstore.ErrNotExist, nil, time.Hour},
		{keys("alice"), old, objstore.ErrPermission, nil, time.Hour},
		{keys("alice"), old, objstore.ErrUnavailable, objstore.ErrUnavailable, time.Hour},
		{keys("alice"), objstore.Info{Size: 4}, objstore.ErrUnavailable, objstore.ErrUnavailable, time.Hour},
		{keys("alice"), objstore.Info{Key: "empty"}, objstore.ErrUnavailable, nil, 0},
		{Credentials{}, old, objstore.ErrUnavailable, nil, 0},
	} {
		f := newFixture(t)
		f.SetUser("alice", objstoretest.User{Secret: "s"})
		heads := &failingHeads{err: c.head}
		_, err := f.principal(t, nil, c.creds).AuthorizeVersion(t.Context(), heads, c.info, objstore.Query{})
		if !errors.Is(err, c.want) || heads.query.MaxAge != c.maxAge {
			t.Errorf("%+v: %v, with the query %+v", c, err, heads.query)
		}
	}
}

type fixedOrigin struct {
	objstore.OriginState
	downSince time.Time
}

func (o fixedOrigin) DownSince() time.Time { return o.downSince }
func (fixedOrigin) CountStale()            {}

func TestExpiredVersionIsAuthorizedOnlyEarlyInAnOutage(t *testing.T) {
	f := newFixture(t)
	f.node.OutageAuthTTL = config.Duration(3 * time.Hour)
	p := f.principal(t, nil, keys("alice"))
	down := fixedOrigin{downSince: time.Now()}
	for _, c := range []struct {
		age    time.Duration
		origin fixedOrigin
		want   bool
	}{{2 * time.Hour, down, true}, {2 * time.Hour, fixedOrigin{}, false}, {3 * time.Hour, down, false}} {
		if got := p.acceptAge(c.age, c.origin); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
