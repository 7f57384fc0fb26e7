package checkpoint

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"io"
)

// maxHeaderBytes bounds the header of a safetensors file that is parsed. It is enough for 30,000 tensors.
const maxHeaderBytes = 4 << 20

// IsComplete reports whether a file that was written from start to end shows by itself that nothing is missing. It
// knows zip, which torch.save and NumPy use, Parquet and safetensors.
func IsComplete(file *io.SectionReader) bool {
	return isCompleteZip(file) || isCompleteParquet(file) || isCompleteSafetensors(file)
}

// bytesAt returns n bytes, or nil if the file does not have them.
func bytesAt(file *io.SectionReader, off, n int64) []byte {
	data := make([]byte, n)
	if _, err := file.ReadAt(data, off); err != nil {
		return nil
	}
	return data
}

// isCompleteZip checks that the central directory lies just before the end records. The offsets of an archive within
// the archive would not fit.
func isCompleteZip(file *io.SectionReader) bool {
	const endBytes, locatorBytes, end64Bytes = 22, 20, 56
	at := file.Size() - endBytes
	end := bytesAt(file, at, endBytes)
	if !bytes.HasPrefix(end, []byte("PK\x05\x06")) {
		return false
	}
	size := uint64(binary.LittleEndian.Uint32(end[12:]))
	offset := uint64(binary.LittleEndian.Uint32(end[16:]))
	end64 := bytesAt(file, at-locatorBytes-end64Bytes, end64Bytes)
	if bytes.HasPrefix(end64, []byte("PK\x06\x06")) {
		at -= locatorBytes + end64Bytes
		size = binary.LittleEndian.Uint64(end64[40:])
		offset = binary.LittleEndian.Uint64(end64[48:])
	}
	return size > 0 && offset+size == uint64(at)
}

// isCompleteParquet checks both magic numbers, and that the footer begins with the field for the format's version.
func isCompleteParquet(file *io.SectionReader) bool {
	const magic, firstField = "PAR1", "\x15"
	end := bytesAt(file, file.Size()-8, 8)
	if string(bytesAt(file, 0, 4)) != magic || !bytes.HasSuffix(end, []byte(magic)) {
		return false
	}
	footer := file.Size() - 8 - int64(binary.LittleEndian.Uint32(end))
	return footer >= 4 && string(bytesAt(file, footer, 1)) == firstField
}

// isCompleteSafetensors checks that the file ends with the last tensor of its header.
func isCompleteSafetensors(file *io.SectionReader) bool {
	start := bytesAt(file, 0, 9)
	if !bytes.HasSuffix(start, []byte("{")) || binary.LittleEndian.Uint64(start) > maxHeaderBytes {
		return false
	}
	headerBytes := int64(binary.LittleEndian.Uint64(start))
	var tensors map[string]struct {
		Offsets [2]int64 `json:"data_offsets"`
	}
	if json.Unmarshal(bytesAt(file, 8, headerBytes), &tensors) != nil {
		return false
	}
	var end int64
	for _, tensor := range tensors {
		end = max(end, tensor.Offsets[1])
	}
	return 8+headerBytes+end == file.Size()
}
