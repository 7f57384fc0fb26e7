package mtls

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"time"
)

// A Bundle is an immutable certificate, private key and set of trusted authorities.
type Bundle struct {
	name  string
	cert  tls.Certificate
	roots *x509.CertPool
}

// Derive returns a Bundle whose certificate is valid for the given DNS name. Each 32-byte seed is the Ed25519 key of a
// trusted authority. The first authority issues the certificate, for a new random key. Derive fails if there is no seed
// or a certificate cannot be created.
//
// Derived certificates do not expire. Every holder of a seed can issue new ones, so expiry would add only a dependency
// on clocks. Remove a seed to revoke its certificates.
func Derive(name string, seeds [][]byte) (*Bundle, error) {
	if len(seeds) == 0 {
		return nil, errors.New("derive certificate: no seeds")
	}
	b := &Bundle{name: name, roots: x509.NewCertPool()}
	for i, seed := range seeds {
		ca, err := newAuthority(seed)
		if err == nil && i == 0 {
			b.cert, err = ca.issue(leafTemplate(name))
		}
		if err != nil {
			return nil, fmt.Errorf("derive certificate: %w", err)
		}
		b.roots.AddCert(ca.cert)
	}
	return b, nil
}

// Parse returns a Bundle from a PEM certificate chain, its private key, and one or more trusted authorities. It
// verifies the certificate against those authorities as a peer would. The certificate must be valid now, for the given
// DNS name, and for both client and server use.
func Parse(name string, certPEM, keyPEM, caPEM []byte) (*Bundle, error) {
	cert, err := tls.X509KeyPair(certPEM, keyPEM)
	if err != nil {
		return nil, err
	}
	opts := x509.VerifyOptions{DNSName: name, Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	if !opts.Roots.AppendCertsFromPEM(caPEM) {
		return nil, errors.New("the CA file contains no PEM certificate")
	}
	for _, der := range cert.Certificate[1:] {
		intermediate, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, err
		}
		opts.Intermediates.AddCert(intermediate)
	}
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		opts.KeyUsages = []x509.ExtKeyUsage{usage}
		if _, err := cert.Leaf.Verify(opts); err != nil {
			return nil, fmt.Errorf("%w: issue a certificate for DNS name %s with server and client usage", err, name)
		}
	}
	return &Bundle{name: name, cert: cert, roots: opts.Roots}, nil
}

type authority struct {
	cert *x509.Certificate
	key  ed25519.PrivateKey
}

func newAuthority(seed []byte) (authority, error) {
	if len(seed) != ed25519.SeedSize {
		return authority{}, fmt.Errorf("seed has %d bytes, want %d", len(seed), ed25519.SeedSize)
	}
	key := ed25519.NewKeyFromSeed(seed)
	t := template(fmt.Sprintf("Shardwell CA %.4x", key.Public()))
	t.IsCA = true
	t.BasicConstraintsValid = true
	t.KeyUsage = x509.KeyUsageCertSign
	der, err := x509.CreateCertificate(rand.Reader, t, t, key.Public(), key)
	if err != nil {
		return authority{}, err
	}
	cert, err := x509.ParseCertificate(der)
	return authority{cert: cert, key: key}, err
}

func (a authority) issue(t *x509.Certificate) (tls.Certificate, error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return tls.Certificate{}, err
	}
	der, err := x509.CreateCertificate(rand.Reader, t, a.cert, public, a.key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}, err
}

func leafTemplate(name string) *x509.Certificate {
	t := template(name)
	t.DNSNames = []string{name}
	t.KeyUsage = x509.KeyUsageDigitalSignature
	t.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	return t
}

// template returns a certificate template without an expiration date (RFC 5280, section 4.1.2.5).
func template(commonName string) *x509.Certificate {
	return &x509.Certificate{
		Subject:   pkix.Name{CommonName: commonName},
		NotBefore: time.Unix(0, 0),
		NotAfter:  time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
	}
}
