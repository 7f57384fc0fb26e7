package httpio

import (
	"net"
	"net/http"
	"time"

	"github.com/shardwell/shardwell/base/tcpinfo"
	"github.com/shardwell/shardwell/objstore"
)

// serverTime is about the least time in which a cloud's object store answers.
const serverTime = 30 * time.Millisecond

// observePath reports the round trips of conn, on which the response to req has taken the given time.
func (t *Transport) observePath(req *http.Request, conn net.Conn, response time.Duration) {
	sample := objstore.PathSample{Host: req.URL.Host, Response: response, Proxied: t.usesProxy(req)}
	if sample.Proxied { // TCP knows only the way to the proxy
		sample.Smoothed = max(0, response-serverTime)
		sample.Shortest = sample.Smoothed
	} else {
		if session, ok := conn.(tlsConn); ok {
			conn = session.Conn
		}
		info := tcpinfo.Of(conn)
		if info == nil || info.Rtt == 0 {
			return
		}
		sample.Smoothed = time.Duration(info.Rtt) * time.Microsecond
		sample.Shortest = min(sample.Smoothed, time.Duration(info.Min_rtt)*time.Microsecond)
	}
	objstore.ObservePath(req.Context(), sample)
}

func (t *Transport) usesProxy(req *http.Request) bool {
	if t.Proxy == nil {
		return false
	}
	proxy, _ := t.Proxy(req) // an error would have failed the request
	return proxy != nil
}
