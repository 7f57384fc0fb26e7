package origin

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
)

// A watchedListener calls beforeWrite with the data that its connections are about to send.
type watchedListener struct {
	net.Listener
	beforeWrite func([]byte)
}

func (l watchedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return &watchedConn{conn, l.beforeWrite}, err
}

type watchedConn struct {
	net.Conn
	beforeWrite func([]byte)
}

func (c watchedConn) Write(p []byte) (int, error) {
	c.beforeWrite(p)
	return c.Conn.Write(p)
}

func (c watchedConn) ReadFrom(r io.Reader) (int64, error) { return io.Copy(struct{ io.Writer }{c}, r) }

func TestRequestIsRecordedBeforeItsLastByteIsSent(t *testing.T) {
	const lastByte = 0xff
	for _, size := range []int{1, 1000, 2049, 4097, 1 << 20} {
		data := append(make([]byte, size-1), lastByte)
		for method, send := range map[string]func(io.Writer){
			"Write":    func(w io.Writer) { w.Write(data) },
			"ReadFrom": func(w io.Writer) { io.CopyN(w, bytes.NewReader(data), int64(size)) },
		} {
			c := &Counter{Next: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Length", fmt.Sprint(size))
				send(w)
			})}
			var recorded atomic.Int64
			server := httptest.NewUnstartedServer(c)
			server.Listener = watchedListener{server.Listener, func(p []byte) {
				if bytes.IndexByte(p, lastByte) >= 0 {
					recorded.Store(c.Requests().Bytes())
				}
			}}
			server.Start()
			t.Cleanup(server.Close)
			resp, err := server.Client().Get(server.URL + "/bucket/key")
			if err != nil {
				t.Fatal(err)
			}
			got, err := io.ReadAll(resp.Body)
			resp.Body.Close()
			if !bytes.Equal(got, data) || recorded.Load() != int64(size) {
				t.Errorf("%s of %d bytes: %d received, %d recorded, %v", method, size, len(got), recorded.Load(), err)
			}
		}
	}
}
