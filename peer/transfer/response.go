package transfer

import (
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// answer is one response on its way out.
type answer struct {
	server    *Server
	w         http.ResponseWriter
	rc        *http.ResponseController
	plaintext bool // see prepareResponse

	target string // of the request
	length int64  // of the body
	size   int64  // of the object

	// turn is held over w and what follows while the Lender is at work, by it or by the
	// timer: a lock that may be held while a write waits for the asker.
	turn  chan struct{}
	left  blockSet    // sent
	signs int         // of life, left to be sent after the answer began
	begun bool        // the status line is out
	wrote time.Time   // something last
	timer *time.Timer // nil when the time of life signs is over
	head  []byte      // reused
	frame fileFrame   // reused
}

// begin writes the status line and headers.
func (a *answer) begin(status int, extra map[string]string) {
	h := a.w.Header()
	for k, v := range extra {
		h[k] = []string{v}
	}
	// A deadline of an earlier answer on this connection may have passed.
	a.setDeadline()
	a.w.WriteHeader(status)
}

// fail answers with an error's class, and its text for people.
func (a *answer) fail(err error) {
	class, status := ClassOf(err)
	text := err.Error()
	if a.plaintext {
		text = ""
	}
	if len(text) > maxMessageBytes {
		text = text[:maxMessageBytes]
	}
	extra := map[string]string{headerError: class, "Content-Length": strconv.Itoa(len(text))}
	a.begin(status, extra)
	_, _ = a.w.Write([]byte(text)) // the asker may have gone: nothing to do about it
}

// signLife tells the asker now and then that its request is being worked on,
// until endLife: by interim answers before the first block, by frames without a block after it.
func (a *answer) signLife() {
	every := a.server.cfg.LifeSign
	a.lock()
	defer a.unlock()
	a.signs, a.wrote = Signs, time.Now()
	a.timer = time.AfterFunc(every, func() {
		a.lock()
		defer a.unlock()
		if a.timer == nil {
			return
		}
		if wait := every - time.Since(a.wrote); wait > 0 {
			a.timer.Reset(wait)
			return
		}
		a.setDeadline()
		switch {
		case !a.begun:
			a.w.WriteHeader(http.StatusProcessing)
		case a.signs == 0:
			return // the asker's patience ends with ours
		default:
			a.signs--
			// An error here is one for the next block as well.
			_, _ = a.w.Write(sign.Append(a.head[:0]))
			_ = a.rc.Flush()
		}
		a.wrote = time.Now()
		a.timer.Reset(every)
	})
}

func (a *answer) lock()   { a.turn <- struct{}{} }
func (a *answer) unlock() { <-a.turn }

// setDeadline gives what is written next its time to leave.
func (a *answer) setDeadline() {
	_ = a.rc.SetWriteDeadline(time.Now().Add(a.server.cfg.StallTimeout))
}

// endLife stops the life signs and reports whether the answer has begun.
func (a *answer) endLife() bool {
	a.lock()
	defer a.unlock()
	if a.timer != nil {
		a.timer.Stop()
		a.timer = nil
	}
	return a.begun
}

// send is what the Lender calls for each block.
func (a *answer) send(p chunk.BlockRef) error {
	a.lock()
	defer a.unlock()
	g := a.server.cfg.Geometry
	if p.Len != g.BlockLen(a.size, p.Index) || (p.File == nil && len(p.Data) != p.Len) || !a.left.add(p.Index) {
		return fmt.Errorf("cache returned block %d of %d bytes for %v", p.Index, p.Len, a.left.span)
	}
	if !a.begun {
		a.begun = true
		a.begin(http.StatusOK, map[string]string{headerAnswers: a.target, "Content-Length": strconv.FormatInt(a.length, 10)})
	}
	a.setDeadline()
	head := a.head[:0]
	if a.left.full() {
		for ; a.signs > 0; a.signs-- {
			head = sign.Append(head)
		}
	}
	a.head = FrameHeader{Block: p.Index, Length: uint32(p.Len), CRC: p.CRC}.Append(head)
	err := a.sendPiece(p)
	a.wrote = time.Now()
	return err
}

func (a *answer) sendPiece(p chunk.BlockRef) error {
	st := a.server.cfg.Stats
	if p.File == nil {
		if err := a.sendData(a.head, p.Data); err != nil {
			return err
		}
		st.CopiedBytes.Add(int64(p.Len))
	} else {
		a.frame = fileFrame{head: a.head, file: p.File, off: p.Offset, n: int64(p.Len)}
		if err := a.sendFile(); err != nil {
			return err
		}
		st.SendfileBytes.Add(a.frame.bySys)
		st.CopiedBytes.Add(int64(p.Len) - a.frame.bySys)
		if a.frame.bySys > 0 {
			st.SendfileCalls.Add(1)
		}
	}
	st.SentBlocks.Add(1)
	st.SentBytes.Add(int64(p.Len))
	return nil
}

// sendData writes header and bytes, and sees them off: a block that waits in a
// buffer helps nobody.
func (a *answer) sendData(head, data []byte) error {
	if _, err := a.w.Write(head); err != nil {
		return err
	}
	if _, err := a.w.Write(data); err != nil {
		return err
	}
	if a.left.full() {
		return nil // the end of the handler flushes
	}
	return a.rc.Flush()
}

// sendFile hands the frame to the connection as it is: response.ReadFrom passes
// its source on to the connection's own ReadFrom once the headers are out.
func (a *answer) sendFile() error {
	want := a.frame.n + int64(len(a.frame.head))
	n, err := io.Copy(a.w, &a.frame)
	if err == nil && n != want {
		err = io.ErrShortWrite
	}
	return err
}
