package mount

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/origin"
)

// settingsIn returns the options of the given scopes.
func settingsIn(scopes ...config.Scope) []config.Setting {
	flags := new(pflag.FlagSet)
	config.Bind(flags, scopes...)
	return slices.DeleteFunc(config.Resolved{}.Settings(), func(s config.Setting) bool { return flags.Lookup(s.Name) == nil })
}

// otherValue returns a valid value for an option that is not its default.
func otherValue(t *testing.T, s config.Setting) string {
	base := config.Default()
	base.Writable = s.Key != "writable"
	base.SSE = "aws:kms"
	usual := []string{"true", "7", "7m", "AES256", "https://example.com", "s3://bucket/key"}
	for _, text := range slices.Concat(config.Completions()[s.Name], usual) {
		changed, err := base.WithAttributes(options{s.Key: text})
		if value := changed.Values()[s.Key]; err == nil && value != base.Values()[s.Key] {
			return value
		}
	}
	t.Fatalf("add a value for --%s", s.Name)
	return ""
}

func TestEverySettingOfANodeAppliesOrIsRefused(t *testing.T) {
	for _, s := range settingsIn(config.ScopeMount, config.ScopeOrigin) {
		t.Run(s.Key, func(t *testing.T) {
			want := otherValue(t, s)
			text := fmt.Sprintf("%s: %q\n", s.Key, want)
			if s.Key == "sseKmsKeyId" {
				text += "sse: aws:kms\n"
			}
			file := filepath.Join(t.TempDir(), "node.yaml")
			must(t, os.WriteFile(file, []byte(text), 0o600))
			node, err := config.Load(config.Inputs{File: file})
			if !maps.Equal(node.WithoutMountOptions().MountAttributes(), config.Default().MountAttributes()) {
				t.Error("a temporary node would pass it on")
			}
			if refusal := node.CheckNode(); refusal != nil {
				if !strings.Contains(refusal.Error(), file+":1: pass --"+s.Name+" to `shardwell mount`") {
					t.Errorf("the refusal does not say where the option is and belongs: %v", refusal)
				}
				return
			}
			must(t, err)
			if s.Key == "writable" || s.Key == "archive" {
				t.Error("a node accepts it")
			}
			for writable, meaningless := range map[string][]string{
				"false": {"sse", "sseKmsKeyId"},
				"true":  {"consistency", "backgroundFill"},
			} {
				opts, err := resolveOptions(node.Config, Request{URI: "s3://data/", Options: options{"writable": writable}})
				must(t, err)
				if got := opts.Values()[s.Key]; got != want && !slices.Contains(meaningless, s.Key) {
					t.Errorf("a mount with writable=%s has %q, want %q", writable, got, want)
				}
			}
		})
	}
}

// A mount keeps its encryption in a later daemon and on a peer, whatever their own settings.
func TestInheritedEncryption(t *testing.T) {
	node := testConfig(t)
	node.SSE = "aws:kms"
	node.SSEKMSKeyID = "node"
	withOtherKey := node
	withOtherKey.SSEKMSKeyID = "other"
	pool, err := origin.New(auth.PoolConfig(node, discard))
	must(t, err)
	defer pool.Close()
	dir := "file://" + node.OriginDirs[0]
	noKeys := func() [][]byte { return nil }
	for _, c := range []struct {
		uri       string
		options   options
		kind, key string
	}{
		{"s3://data/", nil, "", ""},
		{"s3://data/", options{"writable": "true"}, "aws:kms", "node"},
		{"s3://data/", options{"writable": "true", "sse": "aws:kms:dsse"}, "aws:kms:dsse", "node"},
		{"s3://data/", options{"writable": "true", "sse": "aws:kms", "sseKmsKeyId": ""}, "aws:kms", ""},
		{"s3://data/", options{"writable": "true", "sse": "AES256"}, "AES256", ""},
		{"s3://data/", options{"writable": "true", "sse": ""}, "", ""},
		{"gs://data/", options{"writable": "true"}, "", ""},
		{dir, options{"writable": "true"}, "", ""},
		{dir, options{"writable": "true", "archive": "s3://data/run"}, "aws:kms", "node"},
	} {
		req := Request{URI: c.uri, Dir: "/data", Options: c.options}
		m, err := newMount(node, req)
		must(t, err)
		m.sealer.keys = noKeys
		record, err := encodeRecord(m, req)
		must(t, err)
		for _, other := range []config.Config{node.WithoutEncryption(), withOtherKey} {
			resumed, _, err := decodeRecord(other, record)
			must(t, err)
			onPeer, err := Unsealer{other, auth.New(other, pool, discard), noKeys}.Unseal(t.Context(), m.Sealed())
			must(t, err)
			onPeer.ReleaseCredentials()
			for name, m := range map[string]*Mount{"new": m, "resumed": resumed, "unsealed": onPeer} {
				if got := m.Options.Encryption(); got != (objstore.Encryption{Algorithm: c.kind, KeyID: c.key}) {
					t.Errorf("%+v: the %s mount has %+v", c, name, got)
				}
			}
		}
	}
}

func TestOnlyTheOptionsOfAnUploadAreSealed(t *testing.T) {
	want := []string{"writable", "archive"}
	for _, s := range settingsIn(config.ScopeOrigin) {
		if s.Key != "originTimeout" { // each node has its own
			want = append(want, s.Key)
		}
	}
	slices.Sort(want)
	var m Mount
	m.sealer.keys = func() [][]byte { return nil }
	m.sealer.request.Options = config.Default().Values()
	req, err := unseal(m.Sealed(), nil)
	if got := slices.Sorted(maps.Keys(req.Options)); err != nil || !slices.Equal(got, want) {
		t.Errorf("sealed %q, %v; want %q", got, err, want)
	}
	m.sealer.request.Options = options{"snapshot": "/a/local/file"}
	if m.CheckSealable(config.Default()) == nil {
		t.Error("CheckSealable ignores an option that is not sealed")
	}
}
