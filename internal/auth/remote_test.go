package auth

import (
	"maps"
	"testing"

	"github.com/shardwell/shardwell/internal/config"
)

// Every combination of options that passes the check leaves the node's files and profile selected.
func TestRemoteOptionsSelectNothingLocal(t *testing.T) {
	configured := config.Default()
	configured.CAFile = "/node"
	configured.CredentialsFile = "/node"
	configured.Profile = "node"
	combinations := []map[string]string{{}}
	for _, key := range []string{"caFile", "credentialsFile", "credentials-file", "profile", "snapshot"} {
		for _, base := range combinations {
			for _, value := range []string{"", "node", "/node", "/other", "file:///other"} {
				options := map[string]string{key: value}
				maps.Copy(options, base)
				combinations = append(combinations, options)
			}
		}
	}
	for _, node := range []config.Config{config.Default(), configured} {
		own := map[string]string{"caFile": node.CAFile, "credentialsFile": node.CredentialsFile, "profile": node.Profile}
		maps.Copy(own, node.MountAttributes())
		if err := CheckRemoteOptions(node, own); err != nil {
			t.Errorf("the node's own options: %v", err)
		}
		for _, options := range combinations {
			if CheckRemoteOptions(node, options) != nil {
				continue
			}
			got, err := Options(node, options)
			if err != nil || S3Config(got) != S3Config(node) || got.Snapshot != "" {
				t.Fatalf("accepted %q: %v", options, err)
			}
		}
	}
}
