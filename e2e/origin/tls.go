package origin

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"os"
	"time"
)

// enableTLS creates a self-signed certificate. Like S3, the origin does not offer HTTP/2.
func (o *Origin) enableTLS() error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	template := &x509.Certificate{
		IPAddresses: []net.IP{net.ParseIP(o.Host.IP)}, NotBefore: time.Now(), NotAfter: time.Now().Add(24 * time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return err
	}
	o.tls = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}}
	return os.WriteFile(o.certificateFile(), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o644)
}

func (o *Origin) certificateFile() string { return o.dir + ".pem" }

// TrustEnv returns the environment with which a client accepts the origin's certificate, if it has one.
func (o *Origin) TrustEnv() []string {
	if o.tls == nil {
		return nil
	}
	// Parsing the machine's own certificates would add to the CPU time of each short-lived client.
	return []string{"SSL_CERT_FILE=" + o.certificateFile(), "SSL_CERT_DIR=" + os.DevNull, "AWS_CA_BUNDLE="}
}
