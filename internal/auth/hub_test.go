package auth

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// revokedHub has cached everything for a token that lost its access an hour ago.
type revokedHub struct{}

func (revokedHub) Head(_ context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	if key == objstore.CommitKey && q.MaxAge < time.Hour {
		return objstore.Info{}, 0, objstore.ErrPermission
	}
	return objstore.Info{Key: key}, time.Hour, nil
}

func (revokedHub) List(context.Context, objstore.Query, objstore.ListRequest) (objstore.Page, time.Duration, error) {
	return objstore.Page{Prefixes: []string{"secret/"}}, time.Hour, nil
}

func TestRevokedHubTokenGetsNoMetadata(t *testing.T) {
	m, q := hubMetadata{revokedHub{}, time.Minute}, objstore.Query{MaxAge: objstore.CommitMaxAge}
	if _, _, err := m.Head(t.Context(), q, "f"); !errors.Is(err, objstore.ErrPermission) {
		t.Errorf("Head: %v", err)
	}
	if _, _, err := m.List(t.Context(), q, objstore.ListRequest{}); !errors.Is(err, objstore.ErrPermission) {
		t.Errorf("List: %v", err)
	}
}
