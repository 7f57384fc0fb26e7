package cage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// Offsets in a frame, which starts with a struct virtio_net_hdr (linux/virtio_net.h) and an Ethernet header.
const (
	headerLengthOffset = 2 // hdr_len
	segmentSizeOffset  = 4 // gso_size
	ethernetOffset     = 10
	ipOffset           = ethernetOffset + 14
	maxFrameBytes      = ipOffset + 1<<16
)

// Offsets in the headers of IPv4 (RFC 791) and TCP (RFC 9293).
const (
	ipLengthOffset    = 2
	ipChecksumOffset  = 10
	tcpSequenceOffset = 4
	tcpLengthOffset   = 12
	tcpFlagsOffset    = 13
	tcpFinAndPush     = 0x01 | 0x08 // flags that belong to the last packet
)

// openTAP creates a device in the host's namespace, which exists until the file is closed. The device passes up to
// 64 KiB of TCP data at a time and computes no checksums, so that two cores can simulate a fast link.
func (h *Host) openTAP(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, fmt.Errorf("cage: device %s: %w", name, err)
	}
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	var fd int
	err = h.Do(func() (err error) {
		fd, err = unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("cage: open /dev/net/tun: %w", err)
	}
	err = unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	if err == nil {
		err = unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4)
	}
	if err == nil { // the default of 1,000 frames would drop bursts before the path sees them
		err = ip("-n", h.NS, "link", "set", name, "txqueuelen", "10000")
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("cage: create device %s: %w", name, err), unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), name), nil
}

// A frame is what one read of a TAP device returns. If it has a segment size, it stands for several TCP packets.
type frame []byte

func (f frame) segmentBytes() int { return int(binary.NativeEndian.Uint16(f[segmentSizeOffset:])) }
func (f frame) tcpOffset() int    { return ipOffset + int(f[ipOffset]&0x0f)*4 }
func (f frame) dataOffset() int   { return f.tcpOffset() + int(f[f.tcpOffset()+tcpLengthOffset]>>4)*4 }

// packets returns the number and total size of the Ethernet frames that a network card would send for f.
func (f frame) packets() (count, bytes int) {
	size := f.segmentBytes()
	if size == 0 {
		return 1, len(f) - ethernetOffset
	}
	data := len(f) - f.dataOffset()
	count = (data + size - 1) / size
	return count, data + count*(f.dataOffset()-ethernetOffset)
}

// cut returns a new frame with the packets [first, end). Its TCP checksum stays unfinished, which the kernel accepts
// while a frame crosses only virtual devices.
func (f frame) cut(first, end int) frame {
	count, _ := f.packets()
	if end-first == count {
		return slices.Clone(f)
	}
	size := f.segmentBytes()
	data := f[f.dataOffset():]
	part := slices.Concat(f[:f.dataOffset()], data[first*size:min(end*size, len(data))])
	binary.NativeEndian.PutUint16(part[headerLengthOffset:], uint16(f.dataOffset()-ethernetOffset))

	tcp := part[f.tcpOffset():]
	sequence := binary.BigEndian.Uint32(tcp[tcpSequenceOffset:])
	binary.BigEndian.PutUint32(tcp[tcpSequenceOffset:], sequence+uint32(first*size))
	if end < count {
		tcp[tcpFlagsOffset] &^= tcpFinAndPush
	}

	header := part[ipOffset:f.tcpOffset()]
	binary.BigEndian.PutUint16(header[ipLengthOffset:], uint16(len(part)-ipOffset))
	binary.BigEndian.PutUint16(header[ipChecksumOffset:], 0)
	binary.BigEndian.PutUint16(header[ipChecksumOffset:], checksum(header))
	return part
}

// checksum returns the Internet checksum (RFC 1071) of an even number of bytes.
func checksum(data []byte) uint16 {
	sum := 0
	for word := range slices.Chunk(data, 2) {
		sum += int(binary.BigEndian.Uint16(word))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}
