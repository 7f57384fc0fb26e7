package auth

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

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

// SEMANTICS T10: No message from a peer or from the Kubernetes controller can choose a local file, credential
// profile, program or proxy for a node to use, or make the node send its credentials to a different endpoint.
func TestRemoteKeepsNodeCredentialsAtNodeEndpoint(t *testing.T) {
	values := map[string][]string{
		"endpoint":        {"", "https://own.example", "https://evil.example", "http://own.example"},
		"region":          {"eu-west-1", "cn-north-1", "x.evil.example/"},
		"anonymous":       {"true", "false"},
		"proxy":           {"", "http://evil.example"},
		"profile":         {"", "other"},
		"credentialsFile": {"", "/other"},
		"caFile":          {"", "/other"},
		"snapshot":        {"s3://bucket/key", "/other"},
	}
	certificate := newCertificate(t)
	socket := t.TempDir() + "/socket"
	rapid.Check(t, func(t *rapid.T) {
		node := config.Default()
		node.ControlSocket = socket
		node.Endpoint = rapid.SampledFrom([]string{"", "https://own.example"}).Draw(t, "node endpoint")
		node.Anonymous = rapid.Bool().Draw(t, "anonymous node")
		options := make(map[string]string)
		keys := rapid.SampledFrom(slices.Sorted(maps.Keys(values)))
		for _, key := range rapid.SliceOfN(keys, 0, 3).Draw(t, "keys") {
			options[key] = rapid.SampledFrom(values[key]).Draw(t, key)
		}
		creds := rapid.SampledFrom([]Credentials{{}, {AccessKey: "a", SecretKey: "s"}}).Draw(t, "credentials")
		remote, err := ParseRemote(node, options, rapid.SampledFrom([]string{"", certificate}).Draw(t, "CA"))
		if err != nil {
			return
		}
		cfg, err := remote.Apply(node, creds)
		if err != nil {
			if len(options) == 0 && remote.CA == "" {
				t.Fatalf("refused the node's own settings: %v", err)
			}
			return
		}
		if cfg.Proxy != "" || cfg.Profile != "" || cfg.CredentialsFile != "" || strings.Contains(cfg.Region, ".") ||
			(cfg.CAFile != "" && !strings.HasPrefix(cfg.CAFile, socket)) || strings.Contains(cfg.Snapshot, "/other") {
			t.Fatalf("accepted %q", options)
		}
		got, _ := S3Config(cfg).Origin()
		own, _ := S3Config(node).Origin()
		if !creds.Given() && !cfg.Anonymous && (got != own || node.Anonymous || cfg.CAFile != "") {
			t.Fatalf("%q sends the node's credentials to %s", options, got)
		}
	})
}
