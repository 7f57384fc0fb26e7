package mount

import (
	"bytes"
	"testing"

	"github.com/shardwell/shardwell/internal/auth"
)

func TestSealedCredentials(t *testing.T) {
	var m Mount
	var keys [][]byte
	m.sealer.request.URI, m.sealer.keys = "s3://bucket/run", func() [][]byte { return keys }
	if m.sealer.setCredentials(auth.Credentials{SecretKey: "first"}); m.Sealed() != nil {
		t.Error("sealed credentials without a key")
	}
	keys = [][]byte{[]byte("old")}
	m.Sealed()
	want := auth.Credentials{AccessKey: "access", SecretKey: "renewed"}
	m.sealer.setCredentials(want)
	sealed := m.Sealed()
	keys = [][]byte{[]byte("new"), []byte("old")}
	if req, err := unseal(sealed, keys); err != nil || req.Credentials != want || bytes.Contains(sealed, []byte(want.SecretKey)) {
		t.Errorf("unseal(%s) = %+v, %v", sealed, req, err)
	}
	if _, err := unseal(sealed, keys[:1]); err == nil {
		t.Error("unsealed with another key")
	}
	if _, err := unseal(bytes.Replace(sealed, []byte("/run"), []byte("/other"), 1), keys); err == nil {
		t.Error("unsealed the credentials for another URI")
	}
	if _, err := unseal(m.Sealed(), keys[:1]); err != nil {
		t.Errorf("after a rotation: %v", err)
	}
}
