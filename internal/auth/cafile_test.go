package auth

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/objstore/origin"
)

func newCertificate(t *testing.T) string {
	t.Helper()
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	template := new(x509.Certificate)
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func TestSavedCAContainsOnlyCertificates(t *testing.T) {
	const profile = "[default]\ncredential_process=/bin/false\n"
	first := newCertificate(t)
	second := newCertificate(t)
	for _, other := range []string{
		profile,
		string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte(profile)})),
		strings.ReplaceAll(first, "CERTIFICATE", "PRIVATE KEY"),
		strings.Replace(first, "-----\n", "-----\ncredential_process: /bin/false\n\n", 1),
	} {
		dir := t.TempDir()
		if _, err := saveCA(dir, other); err == nil {
			t.Errorf("saved %q", other)
		}
		bundle := other + first + other + second + other
		path, err := saveCA(dir, bundle)
		if err != nil {
			t.Fatal(err)
		}
		data, err := os.ReadFile(path)
		if string(data) != first+second || filepath.Base(path) != origin.CAFileName(bundle) {
			t.Errorf("with %q: %s contains %q, %v", other, path, data, err)
		}
	}
}

// A tenant can change the CA in its Secret for every request.
func TestCAFilesAreBounded(t *testing.T) {
	dir := t.TempDir()
	certificate := newCertificate(t)
	for i := range maxCAFiles + 10 {
		path, err := saveCA(dir, fmt.Sprintln(i)+certificate)
		if err != nil {
			t.Fatal(err)
		}
		if data, err := os.ReadFile(path); string(data) != certificate {
			t.Fatalf("file %d = %q, %v", i, data, err)
		}
	}
	if files, err := os.ReadDir(dir); len(files) != maxCAFiles {
		t.Errorf("%d files, %v; want %d", len(files), err, maxCAFiles)
	}
}
