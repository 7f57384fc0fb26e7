package origin

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/shardwell/shardwell/objstore"
)

// ownCredentials records how the node's own credentials fare.
type ownCredentials struct {
	failures  atomic.Int64
	endpoints []string // in the node's configuration
	worked    sync.Map // has a key for each endpoint with a successful request
}

// CredentialFailures returns the number of reads for which a configured endpoint rejected the node's own credentials,
// or for which they failed at an endpoint where they used to work. It omits credentials that the node never had, and
// servers that never knew them, since a mount can name another cloud, a gated repository or a wrong endpoint.
func (p *Pool) CredentialFailures() int64 { return p.own.failures.Load() }

// ownStore is a store that uses the node's own credentials.
type ownStore struct {
	objstore.Store
	credentials *ownCredentials
	endpoint    string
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
	_, worked := s.credentials.worked.Load(s.endpoint)
	isConfigured := slices.Contains(s.credentials.endpoints, s.endpoint)
	switch {
	case err == nil && !worked:
		s.credentials.worked.Store(s.endpoint, nil)
	case errors.Is(err, objstore.ErrCredentials) && (worked || (isConfigured && objstore.IsRefusal(err))):
		s.credentials.failures.Add(1)
	}
}
