package mtls

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func seed(letter byte) []byte { return bytes.Repeat([]byte{letter}, 32) }

// derive returns a Bundle with one seed per letter.
func derive(name, letters string) *Bundle {
	var seeds [][]byte
	for _, letter := range []byte(letters) {
		seeds = append(seeds, seed(letter))
	}
	return must(Derive(name, seeds))
}

// handshake connects a client to server and returns the error on each side.
func handshake(t *testing.T, client *tls.Config, server *Credentials) (clientErr, serverErr error) {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	done := make(chan error)
	go func() {
		c := must(l.Accept())
		_, err := server.Accept(t.Context(), c)
		c.Close()
		done <- err
	}()
	c := must(net.Dial("tcp", l.Addr().String()))
	defer c.Close()
	clientErr = tls.Client(c, client).HandshakeContext(t.Context())
	return clientErr, <-done
}

func TestAdjacentRotationStepsInteroperate(t *testing.T) {
	steps := []string{"a", "ab", "ba", "b"}
	server := New(derive(PeerName, "z"))
	for i, serverSeeds := range steps {
		server.Update(derive(PeerName, serverSeeds))
		for j, clientSeeds := range steps {
			err := errors.Join(handshake(t, derive(PeerName, clientSeeds).config(nil), server))
			if want := max(i-j, j-i) <= 1; (err == nil) != want {
				t.Errorf("client %s, server %s: error = %v, want success = %v", clientSeeds, serverSeeds, err, want)
			}
		}
	}
}

func TestServerRejectsClient(t *testing.T) {
	present := func(b *Bundle) func(*tls.Config) {
		return func(c *tls.Config) {
			c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &b.cert, nil }
		}
	}
	oversized := derive(PeerName, "a")
	oversized.cert.Certificate = slices.Repeat(oversized.cert.Certificate, 60)
	for want, change := range map[string]func(*tls.Config){
		"didn't provide a certificate": func(c *tls.Config) { c.Certificates = nil },
		"unsupported versions":         func(c *tls.Config) { c.MinVersion, c.MaxVersion = 0, tls.VersionTLS12 },
		"unknown authority":            present(derive(PeerName, "b")),
		"valid for web.example":        present(derive("web.example", "a")),
		errHandshakeTooLarge.Error():   present(oversized),
	} {
		client := derive(PeerName, "a").config(nil)
		change(client)
		if _, err := handshake(t, client, New(derive(PeerName, "a"))); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Accept = %v, want %q", err, want)
		}
	}
}

func TestParse(t *testing.T) {
	encode := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	ca := must(newAuthority(seed('a')))
	caPEM := encode("CERTIFICATE", ca.cert.Raw)
	for _, tt := range []struct {
		change func(*x509.Certificate)
		caPEM  []byte
		want   string
	}{
		{nil, caPEM, ""},
		{nil, nil, "no PEM certificate"},
		{nil, encode("CERTIFICATE", must(newAuthority(seed('b'))).cert.Raw), "unknown authority"},
		{func(c *x509.Certificate) { c.NotAfter = time.Unix(1, 0) }, caPEM, "expired"},
		{func(c *x509.Certificate) { c.DNSNames = []string{"web.example"} }, caPEM, "valid for web.example"},
		{func(c *x509.Certificate) { c.ExtKeyUsage = c.ExtKeyUsage[:1] }, caPEM, "key usage"},
	} {
		leaf := leafTemplate(PeerName)
		if tt.change != nil {
			tt.change(leaf)
		}
		cert := must(ca.issue(leaf))
		key := encode("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(cert.PrivateKey)))
		b, err := Parse(PeerName, encode("CERTIFICATE", cert.Certificate[0]), key, tt.caPEM)
		if err == nil && tt.want == "" {
			err = errors.Join(handshake(t, b.config(nil), New(b)))
		}
		if (err == nil) != (tt.want == "") || (err != nil && !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("error = %v, want %q", err, tt.want)
		}
	}
}
