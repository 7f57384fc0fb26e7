package tenant

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
)

var (
	userKeys   = auth.Credentials{AccessKey: "key", SecretKey: "secret"}
	userCaller = auth.Caller{UID: 1001, GID: 100}
)

func TestUserPolicy(t *testing.T) {
	policy := Policy{
		NodeEndpoint:   "https://s3.example.com",
		AllowEndpoints: []string{"https://*.example.org"},
		NodeIdentity:   []string{"1001=s3://public/open", "1001=file:///data", "1002=*"},
	}
	type options = map[string]string
	for _, tt := range []struct {
		uri     string
		options options
		keys    bool
		want    string // a part of the error; empty for success
	}{
		{"s3://b/p", nil, true, ""},
		{"s3://public/open/x", nil, false, ""},
		{"s3://b/p", options{"endpoint": "https://S3.example.com:443", "uid": "1001"}, true, ""},
		{"s3://b/p", nil, false, `add "1001=s3://b/p/" to the node's --allow-node-identity`},
		{"s3://public/opened", nil, false, "node's identity"},
		{"s3://public/open/../closed", nil, false, "path segment"},
		{"s3://public/open", options{"snapshot": "s3://b/manifest"}, false, "node's identity"},
		{"s3://public/open", options{"writable": "1"}, false, "--allow-node-writes"},
		{"s3://public/open", options{"endpoint": "https://a.example.org"}, false, "cannot be used at endpoint"},
		{"s3://b", options{"anonymous": "T"}, false, "node's identity"},
		{"hf://org/model", nil, false, "node's identity"},
		{"file:///data", nil, false, "only root may mount file://"},
		{"file:///data", nil, true, "only root may mount file://"},
		{"s3://b", options{"writable": "true", "archive": "s3://c"}, true, "only root may set"},
		{"s3://b", options{"writable": "t"}, true, "user 1001 may not use writable mounts"},
		{"s3://b", options{"endpoint": "http://169.254.169.254"}, true, "not allowed"},
		{"gs://b", options{"gcsEndpoint": "http://127.0.0.1:7948"}, true, "not allowed"},
		{"s3://b", options{"snapshot": "/etc/shadow"}, true, "must have the form"},
		{"s3://b", options{"region": "x.evil.com/"}, true, "only letters"},
		{"s3://b", options{"addressing": "virtual"}, true, "virtual-hosted"},
		{"s3://b", options{"uid": "0"}, true, "only root"},
	} {
		req := mount.Request{URI: tt.uri, Options: tt.options, Caller: userCaller}
		if tt.keys {
			req.Credentials = userKeys
		}
		got, err := policy.AdmitUser(req)
		switch {
		case tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)):
			t.Errorf("%s %v: got %v, want %q", tt.uri, tt.options, err, tt.want)
		case tt.want == "" && (err != nil || got.Tenant.Name != "user/1001" || got.Options["allowOther"] != "false"):
			t.Errorf("%s %v: got %+v, %v", tt.uri, tt.options, got, err)
		}
	}
	req := mount.Request{URI: "s3://b", Options: options{"endpoint": "https://a.example.org"}}
	req.Credentials = userKeys
	if got, err := policy.AdmitUser(req); err != nil || got.Options["refuseLocal"] != "true" {
		t.Errorf("wildcard endpoint: got %+v, %v", got, err)
	}
}

// A user may set no option, present or future, that a peer could not send either.
func TestUserOptionsSelectNothingLocal(t *testing.T) {
	node := config.Default()
	for _, key := range slices.Sorted(maps.Keys(node.Values())) {
		for _, uri := range []string{"s3://b", "gs://b", "hf://org/model"} {
			options := map[string]string{key: "/etc/shadow"}
			req := mount.Request{URI: uri, Options: options, Credentials: userKeys, Caller: userCaller}
			got, err := Policy{}.AdmitUser(req)
			if err == nil && auth.CheckRemoteOptions(node, got.Options) != nil {
				t.Errorf("%s: a user may set %s", uri, key)
			}
		}
	}
}
