package scratch

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"github.com/shardwell/shardwell/base/budget"
)

// A region has a header and two buffers. The header is one little-endian word: the length of the current
// state in JSON, and secondBuffer if that is in the second buffer. A change writes the other buffer and
// then the header, so the region is consistent whenever the process is killed.
const (
	// RegionBytes is the size of the part of a file that a table uses. It is sparse.
	RegionBytes = headerBytes + 2*bufferBytes

	headerBytes  = 64 << 10 // keeps what follows the region aligned to the largest page size
	bufferBytes  = 2 << 20  // a full table takes 1.5 MiB
	secondBuffer = 1 << 31

	// copies counts the two buffers, the state and its encoding during a change.
	copies = 4
)

// A savedState is the copy of a table in a file.
type savedState struct {
	file    *os.File
	offset  int64
	account *budget.Account

	header    uint32
	highWater int // length of the longest encoding; its pages stay allocated
}

// buffer returns the position and the length of the state that header describes.
func (s *savedState) buffer(header uint32) (offset int64, length int) {
	offset = s.offset + headerBytes
	if header&secondBuffer != 0 {
		offset += bufferBytes
	}
	return offset, int(header &^ secondBuffer)
}

func (s *savedState) load() (state, error) {
	loaded := state{NextID: firstID, Nodes: make(map[uint64]Node)}
	var word [4]byte
	if _, err := s.file.ReadAt(word[:], s.offset); err != nil && !errors.Is(err, io.EOF) {
		return state{}, fmt.Errorf("read scratch files: %w", err)
	}
	s.header = binary.LittleEndian.Uint32(word[:])
	offset, length := s.buffer(s.header)
	if length == 0 {
		return loaded, nil
	}
	section := io.NewSectionReader(s.file, offset, int64(min(length, bufferBytes)))
	if err := json.NewDecoder(section).Decode(&loaded); err != nil {
		return state{}, fmt.Errorf("read scratch files: %w", err)
	}
	s.highWater = length
	s.account.Force(int64(copies * length))
	return loaded, nil
}

// store replaces the saved state. It returns ENOSPC if the memory is not available.
func (s *savedState) store(next state) error {
	data, err := json.Marshal(next)
	if err != nil {
		return syscall.EINVAL // a time beyond the year 9999
	}
	highWater := max(s.highWater, len(data))
	if len(data) > bufferBytes || !s.account.Set(int64(copies*highWater)) {
		return syscall.ENOSPC
	}
	s.highWater = highWater
	header := uint32(len(data)) | ^s.header&secondBuffer
	offset, _ := s.buffer(header)
	if _, err := s.file.WriteAt(data, offset); err != nil {
		return fmt.Errorf("save scratch files: %w", err)
	}
	if _, err := s.file.WriteAt(binary.LittleEndian.AppendUint32(nil, header), s.offset); err != nil {
		return fmt.Errorf("save scratch files: %w", err)
	}
	s.header = header
	return nil
}
