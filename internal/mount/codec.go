package mount

import (
	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/mount/mountpb"
	"github.com/shardwell/shardwell/objstore/cloud"
)

// encodeRequest encodes the URI, the options and the tenant of req.
func encodeRequest(req Request) *mountpb.Request {
	m := &mountpb.Request{
		Uri:          []byte(req.URI),
		Options:      make(map[string][]byte),
		TenantName:   []byte(req.Tenant.Name),
		TenantDir:    []byte(req.Tenant.Dir),
		TenantVolume: []byte(req.Tenant.Volume),
	}
	for name, value := range req.Options {
		m.Options[name] = []byte(value)
	}
	return m
}

func decodeRequest(m *mountpb.Request) Request {
	req := Request{
		URI:     string(m.GetUri()),
		Options: make(map[string]string),
		Tenant: auth.Tenant{
			Name:   string(m.GetTenantName()),
			Dir:    string(m.GetTenantDir()),
			Volume: string(m.GetTenantVolume()),
		},
	}
	for name, value := range m.GetOptions() {
		req.Options[name] = string(value)
	}
	return req
}

func encodeCredentials(c auth.Credentials) *mountpb.Credentials {
	return &mountpb.Credentials{
		AccessKey:        []byte(c.AccessKey),
		SecretKey:        []byte(c.SecretKey),
		SessionToken:     []byte(c.SessionToken),
		WebIdentityToken: []byte(c.WebIdentityToken),
		RoleArn:          []byte(c.RoleARN),
		StsEndpoint:      []byte(c.STSEndpoint),
		HubToken:         []byte(c.HubToken),
		CloudKey:         []byte(c.CloudKey),
	}
}

func decodeCredentials(m *mountpb.Credentials) auth.Credentials {
	return auth.Credentials{
		AccessKey:        string(m.GetAccessKey()),
		SecretKey:        string(m.GetSecretKey()),
		SessionToken:     string(m.GetSessionToken()),
		WebIdentityToken: string(m.GetWebIdentityToken()),
		RoleARN:          string(m.GetRoleArn()),
		STSEndpoint:      string(m.GetStsEndpoint()),
		HubToken:         string(m.GetHubToken()),
		CloudKey:         cloud.Key(m.GetCloudKey()),
	}
}

// marshal returns equal bytes for equal messages. It cannot fail, because the only string fields are
// the names of options, which have been validated, and capabilities, which are constants.
func marshal(m proto.Message) []byte {
	data, _ := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	return data
}
