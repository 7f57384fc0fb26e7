package mount

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount/mountpb"
)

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
	public := marshal(encodeRequest(s.request))
	switch keys := s.keys(); {
	case !s.request.Credentials.Given():
		return marshal(&mountpb.SealedRequest{Request: public})
	case len(keys) > 0 && (s.sealed == nil || !bytes.Equal(s.key, keys[0])):
		encrypted := newAEAD(keys[0]).Seal(nil, nil, marshal(encodeCredentials(s.request.Credentials)), public)
		s.key = keys[0]
		s.sealed = marshal(&mountpb.SealedRequest{Request: public, Credentials: encrypted})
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

func unseal(data []byte, keys [][]byte) (control.MountRequest, error) {
	var sealed mountpb.SealedRequest
	var public mountpb.Request
	err := proto.Unmarshal(data, &sealed)
	if err == nil {
		err = proto.Unmarshal(sealed.Request, &public)
	}
	if err != nil {
		return control.MountRequest{}, fmt.Errorf("malformed mount request: %w", err)
	}
	req := decodeRequest(&public)
	req.Dir = "/"
	if len(sealed.Credentials) == 0 {
		return req, nil
	}
	for _, key := range keys {
		plain, err := newAEAD(key).Open(nil, nil, sealed.Credentials, sealed.Request)
		if err != nil {
			continue
		}
		var credentials mountpb.Credentials
		err = proto.Unmarshal(plain, &credentials)
		req.Credentials = decodeCredentials(&credentials)
		return req, err
	}
	return req, errors.New("the cluster secret has changed: mount " + req.URI + " again")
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
