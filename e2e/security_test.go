package e2e_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// newCertificate returns a CA certificate, and a peer certificate and key that it issued, as PEM.
func newCertificate(t *testing.T) (ca, cert, key string) {
	encode := func(kind string) func([]byte, error) string {
		return func(der []byte, err error) string {
			must(t, err)
			return string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}))
		}
	}
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	expiry := time.Now().Add(time.Hour)
	root := &x509.Certificate{Subject: pkix.Name{CommonName: rand.Text()}, NotAfter: expiry, IsCA: true, BasicConstraintsValid: true}
	leaf := &x509.Certificate{DNSNames: []string{"peer.shardwell.internal"}, NotAfter: expiry}
	return encode("CERTIFICATE")(x509.CreateCertificate(rand.Reader, root, root, k.Public(), k)),
		encode("CERTIFICATE")(x509.CreateCertificate(rand.Reader, leaf, root, k.Public(), k)),
		encode("PRIVATE KEY")(x509.MarshalPKCS8PrivateKey(k))
}

// SEMANTICS C11: Nodes reload their secrets and certificates while running. A key rotation that follows the
// documented steps causes no read or peer connection to fail, and the nodes reject the old keys afterwards.
func TestKeyRotationUnderLoad(t *testing.T) {
	a, b := rand.Text()+rand.Text()+"\n", rand.Text()+rand.Text()+"\n"
	t.Run("secret", func(t *testing.T) {
		testRotation(t, []map[string]string{{"secret": a}, {"secret": a + b}, {"secret": b + a}, {"secret": b}})
	})
	t.Run("certificates", func(t *testing.T) {
		caA, certA, keyA := newCertificate(t)
		caB, certB, keyB := newCertificate(t)
		testRotation(t, []map[string]string{
			{"secret": a, "ca.crt": caA, "tls.crt": certA, "tls.key": keyA},
			{"ca.crt": caA + caB}, {"tls.crt": certB, "tls.key": keyB}, {"ca.crt": caB},
		})
	})
}

// testRotation starts nodes with the files in steps[0] and applies each later step to one node at
// a time, while all nodes read new objects from each other.
func testRotation(t *testing.T, steps []map[string]string) {
	c := start(t, cluster.Options{})
	keyDirs := make(map[*cluster.Node]string)
	write := func(dir string, files map[string]string) {
		for name, text := range files {
			must(t, os.WriteFile(filepath.Join(dir, "new"), []byte(text), 0o600))
			must(t, os.Rename(filepath.Join(dir, "new"), filepath.Join(dir, name)))
		}
	}
	add := func(flags ...string) *cluster.Node {
		dir := t.TempDir()
		write(dir, steps[0])
		if steps[0]["tls.crt"] != "" {
			flags = append(flags, "--peer-tls-dir", dir)
		}
		n, err := c.AddNode(append(flags, "--secret-file", filepath.Join(dir, "secret"))...)
		must(t, err)
		keyDirs[n] = dir
		return n
	}
	first, second, probe := add(), add(), add("--no-owner")
	must(t, c.WaitMembers(3))
	put(t, c, "first", 1, 1)
	mountOpen := func(n *cluster.Node) string { return mountOn(t, n, "s3://"+bucket, "--consistency", "open") }
	dirs := map[*cluster.Node]string{first: mountOpen(first), second: mountOpen(second)}
	var total int64
	readNewObjects := func() {
		objects := put(t, c, fmt.Sprintf("%d/", total), 8, 256<<10)
		total += sizeOf(objects)
		must(t, readAll(dirs, "", objects))
	}
	for i, files := range steps[1:] {
		for _, n := range []*cluster.Node{first, second} {
			write(keyDirs[n], files)
			eventually(t, time.Minute, "key reload", func() (bool, string) {
				readNewObjects()
				return strings.Count(n.Proc.Output(), "reloaded cluster keys") > i, n.Name
			})
			// A restart forces new handshakes, first with the previous step's keys.
			must(t, probe.Stop())
			must(t, probe.Start())
			dirs[probe] = mountOpen(probe)
			readNewObjects()
			write(keyDirs[probe], files)
		}
	}
	wantOriginAtMost(t, c.Origin, total+total/10, "during rotation") // allows for hedged requests
	for _, n := range c.Nodes {
		m, err := n.Metrics()
		must(t, err)
		if m.Sum("shardwell_peer_rejected_connections_total") != 0 || m.Sum("shardwell_peer_received_bytes_total") == 0 {
			t.Errorf("%s rejected a connection or received no data from peers", n.Name)
		}
	}
	revoked := add()
	eventually(t, time.Minute, "rejection of the old keys", func() (bool, string) {
		return strings.Contains(revoked.Proc.Output(), "joined none of"), revoked.Proc.Output()
	})
}

// SEMANTICS C12: A client that has not authenticated cannot lock peers or health checks out of a port by holding idle
// or half-established connections.
func TestUnauthenticatedFlood(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--memory", "256Mi"}})
	target := c.Nodes[0]
	objects := put(t, c, "", 4, 1<<20)
	must(t, readAll(mount(t, c, "s3://"+bucket), "", objects))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	must(t, target.Flood(ctx, 4200))

	if files, err := target.Proc.OpenFiles(); err != nil || files > 4*256 {
		t.Errorf("node has %d open files (%v), want about 256 for each of 3 ports", files, err)
	}
	_, err := target.Metrics()
	must(t, err)
	reader, err := c.AddNode("--no-owner")
	must(t, err)
	must(t, c.WaitMembers(2)) // uses both control sockets
	c.Origin.Reset()
	must(t, readAll(map[int]string{0: mountOn(t, reader, "s3://"+bucket)}, "", objects))
	wantOrigin(t, c.Origin, 0, "reading from the flooded node")
}
