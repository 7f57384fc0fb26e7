package csi

import (
	"maps"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/internal/tenant"
)

func TestArchivePolicy(t *testing.T) {
	const directory, archive = "team=file:///lustre/team", "team=s3://data/team"
	keys := map[string]string{secretAccessKey: "key", secretSecretKey: "secret", secretRegion: "eu-west-1"}
	both := tenant.Policy{NodeWrites: []string{directory, archive}}
	own := tenant.Policy{NodeWrites: []string{directory}, Writable: []string{"team"}}
	for name, tt := range map[string]struct {
		policy     tenant.Policy
		attributes map[string]string
		secrets    map[string]string
		want       string // in the error
	}{
		"node":             {both, nil, nil, ""},
		"secret":           {own, nil, keys, ""},
		"read rule":        {tenant.Policy{NodeWrites: []string{directory}, NodeIdentity: []string{"*=*"}}, nil, nil, "write to s3://"},
		"other prefix":     {both, map[string]string{"archive": "s3://data/team2"}, nil, "write to s3://"},
		"dot segment":      {both, map[string]string{"archive": "s3://data/team/../x"}, nil, "path segment"},
		"no directory":     {tenant.Policy{Writable: []string{"*"}, NodeIdentity: []string{"*=*"}}, nil, keys, "write to file://"},
		"not writable":     {both, nil, keys, "allowWritable"},
		"node's endpoint":  {both, map[string]string{"endpoint": "https://evil.test"}, nil, "cannot be used at"},
		"listed endpoints": {own, map[string]string{"endpoint": "https://evil.test"}, keys, "not allowed"},
		"local archive":    {both, map[string]string{"archive": "file:///lustre/team/b"}, nil, "not a prefix in a bucket"},
		"bucket volume":    {both, map[string]string{"uri": "s3://data/team/a"}, nil, "only to file://"},
		"never writable":   {both, map[string]string{"writable": "false"}, nil, "requires writable"},
		"peer":             {both, map[string]string{"durability": "peer"}, nil, ""},
	} {
		attributes := map[string]string{"uri": "file:///lustre/team/run", "writable": "true", "archive": "s3://data/team/run"}
		maps.Copy(attributes, tt.attributes)
		req := inline("a", "/a", attributes)
		req.Readonly = false
		req.Secrets = tt.secrets
		spec, err := parsePublish(req, "/a", tt.policy)
		if (err == nil) != (tt.want == "") || (err != nil && !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%s: error = %v, want %q", name, err, tt.want)
		}
		if tt.want != "" {
			continue
		}
		if spec.access.dir != "/lustre/team" || spec.access.credentials.Given() != (tt.secrets != nil) {
			t.Errorf("%s: access = %+v", name, spec.access)
		}
		req.Readonly = true // another Pod with the same PersistentVolume
		spec, err = parsePublish(req, "/a", tt.policy)
		if err != nil || spec.options[tenant.OptionArchive] != "" || spec.access.credentials.Given() {
			t.Errorf("%s, read-only: %+v, %v", name, spec, err)
		}
	}
}
