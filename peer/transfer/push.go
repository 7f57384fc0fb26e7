package transfer

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"
)

const (
	pushPath = "/v1/push"
	// headerPush holds the description of a push in base64url.
	headerPush = "Shardwell-Push"
	// MaxPushBytes limits the body of a push, so that the same timeout works for every push.
	MaxPushBytes = 1 << 20
)

// A Push is data that a node sends to a member without being asked. Pushes use the connection pool for block requests.
// Concurrent pushes therefore have separate connections and can run on different cores. A push carries no checksum, so
// the users of this package must verify the data themselves.
type Push struct {
	// Description says what the data is. It must fit into 16 KiB.
	Description []byte
	Size        int64 // from 1 to MaxPushBytes
	// Open returns a new reader for the data. It is called again if a connection turns out to be closed, so the
	// receiver must tolerate getting the same data twice. A reader may still be in use after a push has failed.
	Open func() io.Reader
}

// A Receiver stores the data of a [Push], which is size bytes long. It must be safe for concurrent use.
type Receiver func(ctx context.Context, description []byte, size int64, data io.Reader) error

// Push sends data to a member and waits until the member's [Receiver] has stored it, but no longer than [PeerTimeout].
// It returns the same kinds of errors as [Client.Fetch].
func (c *Client) Push(ctx context.Context, to Target, p Push) error {
	w := watch(ctx, PeerTimeout)
	defer w.end()
	r, err := http.NewRequest(http.MethodPut, "http://"+to.Addr+pushPath, nil)
	if err != nil {
		return err
	}
	r.Header = http.Header{
		headerTo:          {to.ID},
		headerPush:        {b64.EncodeToString(p.Description)},
		"Idempotency-Key": nil, // lets net/http repeat the request, and is not sent
	}
	r.ContentLength = p.Size
	r.Body = io.NopCloser(p.Open())
	r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(p.Open()), nil }
	resp, err := c.send(w.ctx, ctx.Done(), r)
	if err != nil {
		return w.classify(ctx, "push to peer "+to.ID, err)
	}
	defer resp.Body.Close()
	if err := c.checkResponse(to, resp); err != nil {
		return err
	}
	c.cfg.Stats.SentBytes.Add(p.Size)
	return nil
}

// servePush responds to a valid push and returns an error for an invalid one.
func (s *Server) servePush(resp *response, r *http.Request) error {
	description, err := b64.DecodeString(r.Header.Get(headerPush))
	if err != nil || r.ContentLength <= 0 || r.ContentLength > MaxPushBytes || s.cfg.Receive == nil {
		return invalid("push of %d bytes", r.ContentLength)
	}
	_ = resp.rc.SetReadDeadline(time.Now().Add(PeerTimeout)) // fails only if the connection is closed
	if err := s.cfg.Receive(r.Context(), description, r.ContentLength, r.Body); err != nil {
		_, _ = io.Copy(io.Discard, r.Body) // or the client would see a reset instead of the cause
		resp.fail(fmt.Errorf("receive data: %w", err))
		return nil
	}
	s.cfg.Stats.ReceivedBytes.Add(r.ContentLength)
	resp.begin(http.StatusNoContent, nil)
	return nil
}
