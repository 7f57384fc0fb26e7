package config

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// managed lists the options that the chart sets itself, and those for local users.
var managed = map[Scope][]string{
	ScopeNode: {
		"cacheDir", "join", "bind", "peerBind", "advertise", "secretFile", "insecure", "name", "zone", "rack", "metricsBind", "controlSocket", "keeperSocket",
		"endpoint", "region", "caFile", "credentialsFile", "originDir", "peerTlsDir", "consolePasswordFile",
		"allowUsers", "allowEndpoint", "allowNodeIdentity", "allowNodeWrites", "allowWritable",
	},
	ScopeCSI: {"nodeId", "kubeletDir", "controlSocket"},
}

// Every option must be either in the chart's schema or in managed.
func TestChartSchemaMatchesOptions(t *testing.T) {
	text, err := os.ReadFile(filepath.Join("..", "..", "deploy", "helm", "shardwell", "values.schema.json"))
	if err != nil {
		t.Fatal(err)
	}
	type object struct{ Properties map[string]json.RawMessage }
	var schema struct {
		Properties struct {
			Config object
			CSI    struct{ Properties struct{ Config object } }
		}
	}
	if err := json.Unmarshal(text, &schema); err != nil {
		t.Fatal(err)
	}
	for scope, in := range map[Scope]object{ScopeNode: schema.Properties.Config, ScopeCSI: schema.Properties.CSI.Properties.Config} {
		for _, f := range fields() {
			_, allowed := in.Properties[f.key()]
			want := f.in(scope) && !slices.Contains(managed[scope], f.key())
			switch {
			case want && !allowed:
				t.Errorf("deploy/helm/shardwell/values.schema.json lacks %q (%s): add it under config", f.key(), scope)
			case !want && allowed:
				t.Errorf("deploy/helm/shardwell/values.schema.json allows %q, which is not a %s option or is set by the chart", f.key(), scope)
			}
			delete(in.Properties, f.key())
		}
		for key := range in.Properties {
			t.Errorf("deploy/helm/shardwell/values.schema.json allows %q of %s, which is not an option", key, scope)
		}
	}
}
