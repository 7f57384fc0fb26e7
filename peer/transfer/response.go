package transfer

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A response is the server's state for one request.
type response struct {
	server    *Server
	w         http.ResponseWriter
	rc        *http.ResponseController
	conn      *serverConn  // nil unless a Port admitted the connection
	release   func() error // of conn.hold; see flushHeld
	plaintext bool         // see prepareResponse

	target    string // request path
	holder    string // see ServerConfig.Delegate
	length    int64  // body length
	size      int64  // object size
	generated bool   // see Client.FetchGenerated

	// sem guards w and the fields below against the heartbeat timer. It is a channel because it is
	// held across network writes.
	sem        chan struct{}
	span       chunk.Span
	unsent     chunk.BlockSet
	heartbeats int         // heartbeat frames not yet sent
	begun      bool        // the final status has been written
	wrote      time.Time   // time of the last write
	timer      *time.Timer // nil once heartbeats have stopped
	head       []byte      // scratch space
	frame      fileFrame   // scratch space
}

// begin writes the status line and headers.
func (r *response) begin(status int, extra map[string]string) {
	h := r.w.Header()
	for k, v := range extra {
		h[k] = []string{v}
	}
	// Replace the deadline of the connection's previous response.
	r.setDeadline()
	r.w.WriteHeader(status)
}

// fail responds with the class and message of err.
func (r *response) fail(err error) {
	class, status := ClassOf(err)
	text := err.Error()
	if r.plaintext {
		text = ""
	}
	if len(text) > maxMessageBytes {
		text = text[:maxMessageBytes]
	}
	extra := map[string]string{headerError: class, "Content-Length": strconv.Itoa(len(text))}
	if r.holder != "" && errors.Is(err, chunk.ErrNotCached) {
		extra[headerHolder] = r.holder
	}
	r.begin(status, extra)
	_, _ = r.w.Write([]byte(text)) // the client may have disconnected
}

// startHeartbeats sends a heartbeat whenever the response has been idle for one interval, until
// stopHeartbeats is called.
func (r *response) startHeartbeats() {
	every := r.server.cfg.HeartbeatInterval
	r.lock()
	defer r.unlock()
	r.heartbeats = heartbeatFrames
	r.wrote = time.Now()
	r.timer = time.AfterFunc(every, func() {
		r.lock()
		defer r.unlock()
		if r.timer == nil {
			return
		}
		if wait := every - time.Since(r.wrote); wait > 0 {
			r.timer.Reset(wait)
			return
		}
		r.setDeadline()
		switch {
		case !r.begun:
			r.w.WriteHeader(http.StatusProcessing)
		case r.heartbeats == 0:
			return // the client will time out and retry
		default:
			r.heartbeats--
			// A write error will recur with the next block.
			_, _ = r.w.Write(heartbeat.Append(r.head[:0]))
			_ = r.rc.Flush()
		}
		r.wrote = time.Now()
		r.timer.Reset(every)
	})
}

func (r *response) lock()   { r.sem <- struct{}{} }
func (r *response) unlock() { <-r.sem }

// setDeadline sets the deadline for the next write.
func (r *response) setDeadline() {
	_ = r.rc.SetWriteDeadline(time.Now().Add(stallTimeout))
}

// stopHeartbeats stops the timer and reports whether the final status has been written.
func (r *response) stopHeartbeats() bool {
	r.lock()
	defer r.unlock()
	if r.timer != nil {
		r.timer.Stop()
		r.timer = nil
	}
	return r.begun
}

// send validates and writes one block.
func (r *response) send(p chunk.BlockRef) error {
	r.lock()
	defer r.unlock()
	g := r.server.cfg.Geometry
	if p.Len != g.BlockLen(r.size, p.Index) || (p.File == nil && len(p.Data) != p.Len) || !r.unsent.Remove(p.Index) {
		return fmt.Errorf("cache returned block %d of %d bytes for %v", p.Index, p.Len, r.span)
	}
	if !r.begun {
		r.begun = true
		r.begin(http.StatusOK,
			map[string]string{headerTarget: r.target, "Content-Length": strconv.FormatInt(r.length, 10)})
	}
	r.setDeadline()
	head := r.head[:0]
	if r.unsent.Empty() {
		for ; r.heartbeats > 0; r.heartbeats-- {
			head = heartbeat.Append(head)
		}
	}
	r.head = FrameHeader{Block: p.Index, Length: uint32(p.Len), CRC: p.CRC, Hit: p.Hit, Charged: p.Charged}.Append(head)
	err := r.sendFrame(p)
	r.wrote = time.Now()
	return err
}

func (r *response) sendFrame(p chunk.BlockRef) error {
	st := r.server.cfg.Stats
	if p.File == nil {
		if err := r.sendData(r.head, p.Data); err != nil {
			return err
		}
		if r.generated {
			st.GeneratedBytes.Add(int64(p.Len))
			return nil
		}
		st.CopiedBytes.Add(int64(p.Len))
	} else {
		r.frame = fileFrame{head: r.head, file: p.File, off: p.Offset, n: int64(p.Len), reads: p.Reads}
		if err := r.sendFile(); err != nil {
			return err
		}
		st.SendfileBytes.Add(r.frame.bySys)
		st.CopiedBytes.Add(int64(p.Len) - r.frame.bySys)
		if r.frame.bySys > 0 {
			st.SendfileCalls.Add(1)
		}
	}
	st.SentBlocks.Add(1)
	st.SentBytes.Add(int64(p.Len))
	return nil
}

// sendData writes and flushes one frame.
func (r *response) sendData(head, data []byte) error {
	if r.conn != nil && r.size <= r.server.cfg.Geometry.BlockBytes {
		r.release = r.conn.hold()
	}
	if _, err := r.w.Write(head); err != nil {
		return err
	}
	if _, err := r.w.Write(data); err != nil {
		return err
	}
	if r.unsent.Empty() {
		return nil // net/http flushes when the handler returns
	}
	return r.rc.Flush()
}

// sendFile writes a frame from a file. Package net/http passes the frame to the connection's
// ReadFrom, which can use sendfile.
func (r *response) sendFile() error {
	want := r.frame.size()
	send := func() error {
		n, err := io.Copy(r.w, &r.frame)
		if err == nil && n != want {
			err = io.ErrShortWrite
		}
		return err
	}
	if r.conn == nil || r.span.Count > 1 {
		return send()
	}
	release := r.conn.hold()
	return cmp.Or(send(), release())
}

// flushHeld sends a small object that sendData has held back. The client notices a failure.
func (r *response) flushHeld() {
	if r.release != nil {
		_ = r.rc.Flush()
		_ = r.release()
	}
}
