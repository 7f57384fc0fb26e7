package mount

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/origin"
)

func TestSealedCredentials(t *testing.T) {
	var m Mount
	var keys [][]byte
	m.sealer.request.URI, m.sealer.keys = "s3://bucket/run", func() [][]byte { return keys }
	m.sealer.setCredentials(auth.Credentials{SecretKey: "first"})
	if m.Sealed() != nil {
		t.Error("sealed credentials without a key")
	}
	keys = [][]byte{[]byte("old")}
	m.Sealed()
	want := auth.Credentials{AccessKey: "access", SecretKey: "renewed"}
	m.sealer.setCredentials(want)
	sealed := m.Sealed()
	keys = [][]byte{[]byte("new"), []byte("old")}
	if req, err := unseal(sealed, keys); err != nil || req.Credentials != want || bytes.Contains(sealed, []byte(want.SecretKey)) {
		t.Errorf("unseal(%q) = %+v, %v", sealed, req, err)
	}
	if _, err := unseal(sealed, keys[:1]); err == nil {
		t.Error("unsealed with another key")
	}
	if _, err := unseal(bytes.Replace(sealed, []byte("/run"), []byte("/out"), 1), keys); err == nil {
		t.Error("unsealed the credentials for another URI")
	}
	if _, err := unseal(m.Sealed(), keys[:1]); err != nil {
		t.Errorf("after a rotation: %v", err)
	}
}

// A peer that uploads for a mount must use the conditions that the mount has found.
func TestSealedRequestCarriesCapabilities(t *testing.T) {
	var m Mount
	m.sealer.keys = func() [][]byte { return [][]byte{[]byte("key")} }
	m.sealer.setCredentials(auth.Credentials{SecretKey: "secret"})
	m.Sealed() // a mount checks that it can be sealed before it probes
	m.SetCapabilities(objstore.Capabilities{objstore.PutReplace: "form"})
	req, err := unseal(m.Sealed(), m.sealer.keys())
	if err != nil || req.capabilities[objstore.PutReplace] != "form" {
		t.Errorf("unseal = %v, %v", req.capabilities, err)
	}
}

// rapid.Make fills every field, so this test fails if the encoding omits a new one.
func TestTenantAndCredentialsKeepEveryField(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var m Mount
		m.sealer.keys = func() [][]byte { return [][]byte{[]byte("key")} }
		m.sealer.request.URI = "s3://bucket/\xff"
		m.sealer.request.Tenant = rapid.Make[auth.Tenant]().Draw(t, "tenant")
		m.sealer.request.Credentials = rapid.Make[auth.Credentials]().Draw(t, "credentials")
		want := m.sealer.request
		got, err := unseal(m.Sealed(), m.sealer.keys())
		if err != nil || got.URI != want.URI || got.Tenant != want.Tenant || got.Credentials != want.Credentials {
			t.Errorf("unseal = %+v, %v", got, err)
		}
	})
}

func TestSealedRequestCarriesTenantCA(t *testing.T) {
	const bundle = "certificates"
	path := filepath.Join(t.TempDir(), origin.CAFileName(bundle))
	if err := os.WriteFile(path, []byte(bundle), 0o600); err != nil {
		t.Fatal(err)
	}
	var m Mount
	m.sealer.keys = func() [][]byte { return [][]byte{[]byte("key")} }
	m.sealer.request.Options = map[string]string{"endpoint": "https://tenant.example", "caFile": path}
	m.sealer.request.Credentials = auth.Credentials{AccessKey: "access", SecretKey: "secret"}
	if err := errors.Join(m.CheckSealable(config.Default()), os.Remove(path)); err != nil {
		t.Fatal(err)
	}
	m.sealer.setCredentials(auth.Credentials{AccessKey: "access", SecretKey: "renewed"})
	req, err := unseal(m.Sealed(), m.sealer.keys())
	if err != nil || req.ca != bundle || req.Options["caFile"] != "" {
		t.Errorf("unseal = CA %q, options %q, %v", req.ca, req.Options, err)
	}
}
