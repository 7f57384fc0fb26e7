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
	"maps"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount/mountpb"
	"github.com/shardwell/shardwell/objstore"
)

// A sealer caches the sealed form of the latest request for a mount.
type sealer struct {
	mu      sync.Mutex
	keys    func() [][]byte
	request Request
	ca      string // content of the request's CA file, once read
	key     []byte // with which sealed was made
	sealed  []byte

	capabilities objstore.Capabilities
}

// Capabilities returns the kinds of conditional request that m's origin supports. Only writable mounts probe their
// origin, so the result is empty for a read-only mount.
func (m *Mount) Capabilities() objstore.Capabilities {
	m.sealer.mu.Lock()
	defer m.sealer.mu.Unlock()
	return m.sealer.capabilities
}

// SetCapabilities records the result of the origin probe that [Backend.Prepare] runs. The value survives a restart and
// is included in [Mount.Sealed], so every process that writes for m sends the same conditional requests.
func (m *Mount) SetCapabilities(c objstore.Capabilities) {
	m.sealer.mu.Lock()
	defer m.sealer.mu.Unlock()
	m.sealer.capabilities = c
	m.sealer.sealed = nil
}

func (s *sealer) setCredentials(c auth.Credentials) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c != s.request.Credentials {
		s.request.Credentials, s.sealed = c, nil
	}
}

// portable returns the request's options in a form that works on another node. If the request has a tenant's CA file,
// portable removes the option caFile and returns the file's content as ca. The caller holds s.mu.
func (s *sealer) portable() (options map[string]string, ca string) {
	if s.ca == "" {
		s.ca = auth.TenantCA(s.request.Options["caFile"]) // the driver may remove the file later
	}
	options = maps.Clone(s.request.Options)
	if s.ca != "" {
		delete(options, "caFile")
	}
	return options, s.ca
}

// uploadOptions lists the options of a request that say where an upload goes, and with which identity. No others are
// sealed, because a peer of an earlier version refuses an option that it does not know.
var uploadOptions = []string{
	"endpoint", "region", "addressing", "gcsEndpoint", "azureEndpoint", "caFile", "proxy", "refuseLocal",
	"anonymous", "credentialsFile", "profile", "requesterPays", "writable", "archive",
}

// optionsForUpload returns the uploadOptions among requested, and m's encryption, which may be its node's default.
func (m *Mount) optionsForUpload(requested map[string]string) map[string]string {
	options := make(map[string]string)
	for _, key := range uploadOptions {
		if value, ok := requested[key]; ok {
			options[key] = value
		}
	}
	if m.Options.SSE != "" {
		options["sse"] = m.Options.SSE
		options["sseKmsKeyId"] = m.Options.SSEKMSKeyID
	}
	return options
}

func newAEAD(secret []byte) cipher.AEAD {
	key, _ := hkdf.Key(sha256.New, secret, nil, "mount credentials", 32) // the lengths are valid
	block, _ := aes.NewCipher(key)
	aead, _ := cipher.NewGCMWithRandomNonce(block)
	return aead
}

// Sealed returns what an upload needs of m's request, with the current credentials encrypted. Any node can decode it
// with [Unsealer.Unseal]. Sealed returns nil if m has its own credentials and the node has no cluster secret.
func (m *Mount) Sealed() []byte {
	s := &m.sealer
	s.mu.Lock()
	defer s.mu.Unlock()
	request := s.request
	options, ca := s.portable()
	request.Options = m.optionsForUpload(options)
	encoded := encodeRequest(request)
	encoded.Ca = []byte(ca)
	encoded.Capabilities = s.capabilities
	public := marshal(encoded)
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

// CheckSealable checks that a peer could restore m from the result of [Mount.Sealed]. It assumes that the peer has the
// same configuration as node. The error matches [errors.ErrUnsupported].
func (m *Mount) CheckSealable(node config.Config) error {
	if m.Sealed() == nil {
		return fmt.Errorf("a node without a cluster secret cannot store credentials: %w", errors.ErrUnsupported)
	}
	m.sealer.mu.Lock()
	defer m.sealer.mu.Unlock()
	options, ca := m.sealer.portable()
	remote, err := auth.ParseRemote(node, options, ca)
	if err != nil {
		return fmt.Errorf("peers cannot use a mount's own credentials file, profile, proxy or CA file: %w",
			errors.ErrUnsupported)
	}
	if remote.Check(node, m.sealer.request.Credentials) != nil {
		return fmt.Errorf("peers use their own credentials only at their own endpoint: %w", errors.ErrUnsupported)
	}
	return nil
}

// An unsealedRequest is a mount request from another node, which has not been checked yet.
type unsealedRequest struct {
	Request
	ca           string
	capabilities objstore.Capabilities
}

func unseal(data []byte, keys [][]byte) (unsealedRequest, error) {
	var sealed mountpb.SealedRequest
	var public mountpb.Request
	err := proto.Unmarshal(data, &sealed)
	if err == nil {
		err = proto.Unmarshal(sealed.Request, &public)
	}
	if err != nil {
		return unsealedRequest{}, fmt.Errorf("malformed mount request: %w", err)
	}
	req := unsealedRequest{Request: decodeRequest(&public), ca: string(public.GetCa())}
	req.capabilities = public.GetCapabilities()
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

// An Unsealer restores mounts from the output of [Mount.Sealed]. All fields are required.
type Unsealer struct {
	Node config.Config
	Auth *auth.Authorizer
	Keys func() [][]byte
}

// Unseal restores a mount from data, the output of [Mount.Sealed]. The mount has no directory or session, and the
// caller must call [Mount.ReleaseCredentials]. Because data may come from a peer, Unseal applies only the options
// writable, archive, sse and sseKmsKeyId, and those in [auth.Remote].
//
// It fails if data is malformed, none of the node's keys decrypts it, or its options or credentials are
// refused.
func (u Unsealer) Unseal(ctx context.Context, data []byte) (*Mount, error) {
	req, err := unseal(data, u.Keys())
	if err != nil {
		return nil, err
	}
	remote, err := auth.ParseRemote(u.Node.WithoutEncryption(), req.Options, req.ca) // the mount has chosen it
	if err != nil {
		return nil, err
	}
	cfg, err := remote.Apply(u.Node, req.Credentials)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(req.Options, func(key, _ string) bool {
		return key != "writable" && key != "archive" && key != "sse" && key != "sseKmsKeyId"
	})
	m, err := newMount(cfg, req.Request)
	if err != nil {
		return nil, err
	}
	if err := m.authenticate(ctx, u.Auth.Restore, req.Credentials); err != nil {
		m.ReleaseCredentials()
		return nil, err
	}
	m.SetCapabilities(req.capabilities)
	return m, nil
}
