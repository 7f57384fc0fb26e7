package mount

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"sync"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
)

// A sealedRequest is a mount request that may be stored on disk and sent to other nodes.
type sealedRequest struct {
	URI     string            `json:"uri"`
	Options map[string]string `json:"options"`
	Tenant  auth.Tenant       `json:"tenant,omitzero"`
	// Credentials is encrypted with AES-256-GCM, which also authenticates the other fields.
	Credentials []byte `json:"credentials,omitempty"`
}

// A sealer caches the sealed form of the latest request for a mount.
type sealer struct {
	mu      sync.Mutex
	keys    func() [][]byte
	request control.MountRequest
	key     []byte // with which sealed was made
	sealed  []byte
}

func (s *sealer) setCredentials(c auth.Credentials) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c != s.request.Credentials {
		s.request.Credentials, s.sealed = c, nil
	}
}

func newAEAD(secret []byte) cipher.AEAD {
	key, _ := hkdf.Key(sha256.New, secret, nil, "mount credentials", 32) // the lengths are valid
	block, _ := aes.NewCipher(key)
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return aead
}

// Sealed returns the request for m with its current credentials encrypted, for [Unsealer.Unseal] on
// any node. It returns nil if m has its own credentials and the node has no cluster secret.
func (m *Mount) Sealed() []byte {
	s := &m.sealer
	s.mu.Lock()
	defer s.mu.Unlock()
	r := sealedRequest{URI: s.request.URI, Options: s.request.Options, Tenant: s.request.Tenant}
	public, _ := json.Marshal(r) // strings cannot fail
	switch keys := s.keys(); {
	case !s.request.Credentials.Given():
		return public
	case len(keys) > 0 && (s.sealed == nil || !bytes.Equal(s.key, keys[0])):
		credentials, _ := json.Marshal(s.request.Credentials)
		r.Credentials, s.key = newAEAD(keys[0]).Seal(nil, nil, credentials, public), keys[0]
		s.sealed, _ = json.Marshal(r)
	}
	return s.sealed
}

// CheckSealable returns an error that matches [errors.ErrUnsupported] if a node with the configuration
// node could not restore m from [Mount.Sealed].
func (m *Mount) CheckSealable(node config.Config) error {
	if m.Sealed() == nil {
		return fmt.Errorf("a node without a cluster secret cannot store credentials: %w", errors.ErrUnsupported)
	}
	m.sealer.mu.Lock()
	defer m.sealer.mu.Unlock()
	if auth.CheckRemoteOptions(node, m.sealer.request.Options) != nil {
		return fmt.Errorf("peers cannot use a mount's own credentials file, profile or CA: %w", errors.ErrUnsupported)
	}
	return nil
}

func unseal(data []byte, keys [][]byte) (req control.MountRequest, err error) {
	var r sealedRequest
	if err := json.Unmarshal(data, &r); err != nil {
		return req, fmt.Errorf("malformed mount request: %w", err)
	}
	req = control.MountRequest{URI: r.URI, Dir: "/", Options: r.Options, Tenant: r.Tenant}
	encrypted := r.Credentials
	if r.Credentials = nil; encrypted == nil {
		return req, nil
	}
	public, _ := json.Marshal(r)
	for _, key := range keys {
		if credentials, err := newAEAD(key).Open(nil, nil, encrypted, public); err == nil {
			err = json.Unmarshal(credentials, &req.Credentials)
			return req, err
		}
	}
	return req, errors.New("the cluster secret has changed: mount " + r.URI + " again")
}

// An Unsealer restores mounts from their sealed form. All fields are required.
type Unsealer struct {
	Node config.Config
	Auth *auth.Authorizer
	Keys func() [][]byte
}

// Unseal returns the mount that [Mount.Sealed] describes, without a directory or session. The
// caller must close its Principal. data may come from a peer, so it must pass [auth.CheckRemoteOptions].
func (u Unsealer) Unseal(ctx context.Context, data []byte) (*Mount, error) {
	req, err := unseal(data, u.Keys())
	if err != nil {
		return nil, err
	}
	m, err := newRemoteMount(u.Node, req)
	if err != nil {
		return nil, err
	}
	if m.Principal, err = u.Auth.Restore(ctx, m.Options, req.Credentials, m.Bucket); err != nil {
		return nil, err
	}
	m.Bucket = m.Principal.Bucket()
	return m, nil
}
