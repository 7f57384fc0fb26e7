package origin

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"github.com/shardwell/shardwell/objstore"
)

// ownCredentials records how the node's own credentials fare.
type ownCredentials struct {
	failures atomic.Int64
	worked   sync.Map // has a key for each scheme with a successful request
}

// CredentialFailures returns the number of reads for which an object store rejected the node's own credentials, or for
// which credentials that used to work were unavailable. It omits credentials that the node never had, since any user
// can ask for another cloud or a gated repository.
func (p *Pool) CredentialFailures() int64 { return p.own.failures.Load() }

// ownStore is a store that uses the node's own credentials.
type ownStore struct {
	objstore.Store
	credentials *ownCredentials
	scheme      string
}

func (s ownStore) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	body, err := s.Store.Get(ctx, key, etag, off, n)
	s.record(err)
	return body, err
}

func (s ownStore) Head(ctx context.Context, key string) (objstore.Info, error) {
	info, err := s.Store.Head(ctx, key)
	s.record(err)
	return info, err
}

func (s ownStore) List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	page, err := s.Store.List(ctx, req)
	s.record(err)
	return page, err
}

func (s ownStore) record(err error) {
	_, worked := s.credentials.worked.Load(s.scheme)
	switch {
	case err == nil && !worked:
		s.credentials.worked.Store(s.scheme, nil)
	case errors.Is(err, objstore.ErrCredentials) && (worked || objstore.IsRefusal(err)):
		s.credentials.failures.Add(1)
	}
}
