package handover

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// wireVersion is the first byte of every message. One keeper serves many daemon versions, so state
// that may change belongs in the Area.
const wireVersion = 1

// Protocol limits.
const (
	maxTexts     = 3
	maxTextBytes = 8 << 10 // fits a path or URI
	headerBytes  = 2 + 4 + 8
	maxMessage   = headerBytes + maxTexts*(2+maxTextBytes)
	maxFiles     = 3 // per message
	sendTimeout  = 5 * time.Second
)

// An operation is a message type.
type operation uint8

// Requests from a server, followed by messages from the keeper.
const (
	opHello   operation = 1 + iota // texts: server name
	opList                         // lists sessions without /dev/fuse
	opAcquire                      // n: 1 asks the current server to exit
	_                              // reserved
	opDeposit                      // texts: directory, device; files: /dev/fuse, area, listings
	opServing                      // id: session
	opDrop                         // id: session
	opDone                         // id: session; n: number of opSession messages that follow
	opFailed                       // texts: error
	opSession                      // id: session; texts and files as in opDeposit
	opYield                        // unsolicited request to exit
)

// A message is one packet. The receiver owns its files.
type message struct {
	op    operation
	n     uint32
	id    uint64
	texts []string
	files []int
}

func (m *message) text(i int) string {
	if i < len(m.texts) {
		return m.texts[i]
	}
	return ""
}

func (m *message) closeFiles() {
	for _, fd := range m.files {
		_ = unix.Close(fd)
	}
	m.files = nil
}

func (m *message) encode() ([]byte, error) {
	b := make([]byte, headerBytes, 256)
	b[0], b[1] = wireVersion, byte(m.op)
	binary.LittleEndian.PutUint32(b[2:], m.n)
	binary.LittleEndian.PutUint64(b[6:], m.id)
	for _, t := range m.texts {
		if len(t) > maxTextBytes {
			return nil, fmt.Errorf("message field has %d bytes, limit is %d", len(t), maxTextBytes)
		}
		b = binary.LittleEndian.AppendUint16(b, uint16(len(t)))
		b = append(b, t...)
	}
	return b, nil
}

var (
	errMessage = errors.New("malformed message")
	errFiles   = errors.New("descriptors did not arrive: too many open files")
)

func decode(b []byte) (message, error) {
	if len(b) < headerBytes || b[0] != wireVersion {
		return message{}, errMessage
	}
	m := message{op: operation(b[1]), n: binary.LittleEndian.Uint32(b[2:]), id: binary.LittleEndian.Uint64(b[6:])}
	for b = b[headerBytes:]; len(b) > 0; {
		if len(b) < 2 || len(m.texts) == maxTexts {
			return message{}, errMessage
		}
		n := int(binary.LittleEndian.Uint16(b))
		if n > maxTextBytes || len(b) < 2+n {
			return message{}, errMessage
		}
		m.texts = append(m.texts, string(b[2:2+n]))
		b = b[2+n:]
	}
	return m, nil
}

// A packetConn exchanges messages over a SOCK_SEQPACKET socket.
type packetConn struct{ f *os.File }

// send sends m without closing its files.
func (p packetConn) send(m message) error {
	b, err := m.encode()
	if err != nil {
		return err
	}
	var oob []byte
	if len(m.files) > 0 {
		oob = unix.UnixRights(m.files...)
	}
	raw, err := p.f.SyscallConn()
	if err != nil {
		return err
	}
	_ = p.f.SetWriteDeadline(time.Now().Add(sendTimeout))
	var sendErr error
	err = raw.Write(func(fd uintptr) bool {
		sendErr = unix.Sendmsg(int(fd), b, oob, nil, unix.MSG_NOSIGNAL)
		return sendErr != unix.EAGAIN
	})
	if err == nil {
		err = sendErr
	}
	return err
}

// receive returns the next message, or io.EOF after the peer disconnects.
func (p packetConn) receive() (message, error) {
	raw, err := p.f.SyscallConn()
	if err != nil {
		return message{}, err
	}
	b := make([]byte, maxMessage)
	oob := make([]byte, unix.CmsgSpace(4*maxFiles))
	var n, oobn, flags int
	var recvErr error
	err = raw.Read(func(fd uintptr) bool {
		n, oobn, flags, _, recvErr = unix.Recvmsg(int(fd), b, oob, unix.MSG_CMSG_CLOEXEC)
		return recvErr != unix.EAGAIN && recvErr != unix.EINTR
	})
	if err == nil {
		err = recvErr
	}
	if err != nil {
		return message{}, err
	}
	files, err := filesOf(oob[:oobn])
	m := message{files: files}
	switch {
	case err != nil:
	case n == 0 && len(files) == 0:
		err = io.EOF
	case flags&unix.MSG_CTRUNC != 0:
		err = errFiles
	case flags&unix.MSG_TRUNC != 0:
		err = errMessage
	default:
		m, err = decode(b[:n])
		if err == nil {
			m.files = files
			return m, nil
		}
		m.files = files
	}
	m.closeFiles()
	return message{}, err
}

func filesOf(oob []byte) (all []int, err error) {
	controls, err := unix.ParseSocketControlMessage(oob)
	if err != nil {
		return nil, err
	}
	for _, c := range controls {
		if fds, err := unix.ParseUnixRights(&c); err == nil {
			all = append(all, fds...)
		}
	}
	return all, nil
}
