package httpio

import (
	"bytes"
	"context"
	"encoding/pem"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/shardwell/shardwell/base/tlsbatch"
)

// A probedConn is a Dialer for one connection, whose reads it observes.
type probedConn struct {
	net.Conn
	largestRead atomic.Int64 // size of the buffer
}

func (c *probedConn) Read(p []byte) (int, error) {
	c.largestRead.Store(max(c.largestRead.Load(), int64(len(p))))
	return c.Conn.Read(p)
}

func (c *probedConn) DialContext(ctx context.Context, network, address string) (_ net.Conn, err error) {
	c.Conn, err = new(net.Dialer).DialContext(ctx, network, address)
	return c, err
}

// A connection reads the socket in batches, but only for a large body. Otherwise each idle connection
// would hold a buffer.
func TestOnlyLargeBodiesAreReceivedInBatches(t *testing.T) {
	for size, want := range map[int]int64{100: tlsbatch.SmallReadBytes, 1 << 20: tlsbatch.MaxBatchBytes} {
		data := bytes.Repeat([]byte("0123456789"), size/10)
		server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", strconv.Itoa(len(data)))
			w.Write(data)
		}))
		defer server.Close()
		socket := new(probedConn)
		transport, err := NewTransport(Config{Dialer: socket, Proxy: "none"})
		if err != nil {
			t.Fatal(err)
		}
		defer transport.CloseIdleConnections()
		transport.TLSClientConfig = server.Client().Transport.(*http.Transport).TLSClientConfig
		response, err := (&http.Client{Transport: transport}).Get(server.URL)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		got := make([]byte, len(data))
		if _, err := io.ReadFull(response.Body, got); err != nil || !bytes.Equal(got, data) {
			t.Fatalf("a body of %d bytes differs, error %v", size, err)
		}
		largest := socket.largestRead.Load()
		if largest > want || (want == tlsbatch.MaxBatchBytes && largest < want) {
			t.Errorf("for a body of %d bytes, the largest read of the socket has %d, want %d", size, largest, want)
		}
	}
}

func TestCAVariables(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler()) // its certificate is for 127.0.0.1
	defer server.Close()
	file := t.TempDir() + "/ca.pem"
	bundle := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	if err := os.WriteFile(file, bundle, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("REQUESTS_CA_BUNDLE", file)
	roots := rootsFromEnv()
	for name, want := range map[string]bool{"127.0.0.1": true, "localhost": false} {
		transport, err := NewTransport(Config{Proxy: "none"})
		if err != nil {
			t.Fatal(err)
		}
		transport.TLSClientConfig.RootCAs = roots
		res, err := (&http.Client{Transport: transport}).Get(strings.Replace(server.URL, "127.0.0.1", name, 1))
		if err == nil {
			res.Body.Close()
		}
		if (err == nil) != want {
			t.Errorf("server name %q: error %v", name, err)
		}
	}
}
