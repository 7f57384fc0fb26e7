package control

import (
	"context"
	"errors"
	"os"

	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/auth"
)

var errNoSettings = errors.New("the node does not report its settings: add --node-settings")

// Settings returns the node's options and origin identity, as reported by [Server.Settings].
func (c *Client) Settings(ctx context.Context) (auth.Settings, error) {
	reply, err := c.rpc.Settings(ctx, &controlpb.SettingsRequest{})
	s := auth.Settings{
		Options:     reply.GetOptions(),
		HubEndpoint: reply.GetHubEndpoint(),
		HubToken:    reply.GetHubTokenDigest(),
		Temporary:   reply.GetTemporary(),
		SameUser:    reply.GetSameUser(),
	}
	s.CloudDigests = reply.GetCloudDigests()
	s.Identity.Digest = reply.GetIdentityDigest()
	s.Identity.Profile = reply.GetProfile()
	s.Proxy.HTTPProxy = reply.GetHttpProxy()
	s.Proxy.HTTPSProxy = reply.GetHttpsProxy()
	s.Proxy.NoProxy = reply.GetNoProxy()
	return s, fromWire(err)
}

func (h *handlers) Settings(ctx context.Context, _ *controlpb.SettingsRequest) (*controlpb.SettingsReply, error) {
	caller, err := h.admit(ctx, "")
	if err != nil {
		return nil, err
	}
	if h.server.Settings == nil {
		return nil, toWire(errNoSettings)
	}
	reply := encodeSettings(h.server.Settings())
	reply.SameUser = int(caller.UID) == os.Geteuid()
	return reply, nil
}

func encodeSettings(s auth.Settings) *controlpb.SettingsReply {
	return &controlpb.SettingsReply{
		Options:        s.Options,
		IdentityDigest: s.Identity.Digest,
		Profile:        s.Identity.Profile,
		HubEndpoint:    s.HubEndpoint,
		HubTokenDigest: s.HubToken,
		HttpProxy:      s.Proxy.HTTPProxy,
		HttpsProxy:     s.Proxy.HTTPSProxy,
		NoProxy:        s.Proxy.NoProxy,
		CloudDigests:   s.CloudDigests,
		Temporary:      s.Temporary,
	}
}

// Renew calls [Node.Renew].
func (c *Client) Renew(ctx context.Context, dir string, previous, next auth.Credentials) error {
	_, err := c.rpc.Renew(ctx, &controlpb.RenewRequest{
		Dir: dir, Previous: EncodeCredentials(previous), Next: EncodeCredentials(next),
	})
	return fromWire(err)
}

func (h *handlers) Renew(ctx context.Context, in *controlpb.RenewRequest) (*controlpb.RenewReply, error) {
	if _, err := h.admit(ctx, in.GetDir()); err != nil {
		return nil, err
	}
	err := h.server.node.Renew(ctx, in.GetDir(), DecodeCredentials(in.GetPrevious()), DecodeCredentials(in.GetNext()))
	if err != nil {
		return nil, toWire(err)
	}
	return &controlpb.RenewReply{}, nil
}
