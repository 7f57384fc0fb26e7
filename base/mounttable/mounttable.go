// Package mounttable reads the kernel's table of mounts.
//
// Any user can make a line of the table arbitrarily long, by moving a mount point or the source of a bind
// mount into deep directories. No entry can make a read fail or take more than a bounded amount of memory.
package mounttable

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os"

	"github.com/moby/sys/mountinfo"
)

// Self is the path of this process's mount table.
const Self = "/proc/self/mountinfo"

const (
	// maxFieldBytes bounds the memory for a line. Only the mount point, the type, the source and the options can be
	// long.
	maxFieldBytes = 15 << 10
	// rootField is the index of the source path of a bind mount, which any Pod with a subPath controls.
	rootField = 3
	// maxReads limits the attempts to read the same table twice in a row. A single read can miss entries
	// during concurrent mounts and unmounts.
	maxReads = 20
)

// Read returns the entries of the mount table at path, in mount order. To bound memory, it replaces two kinds of field
// with "?": every Root field, and any field longer than 15 KiB. It fails if the file cannot be read or is not a mount
// table.
func Read(path string) ([]*mountinfo.Info, error) {
	var table []byte
	for range maxReads {
		again, err := readShortened(path)
		if err != nil {
			return nil, fmt.Errorf("read mount table: %w", err)
		}
		if bytes.Equal(table, again) {
			break
		}
		table = again
	}
	entries, err := mountinfo.GetMountsFromReader(bytes.NewReader(table), nil)
	if err != nil {
		return nil, fmt.Errorf("parse mount table: %w", err)
	}
	return entries, nil
}

func readShortened(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	r := bufio.NewReader(f)
	var table []byte
	var index, start int // of the current field, in its line and in table
	for {
		c, err := r.ReadByte()
		if err == io.EOF {
			return table, nil
		}
		if err != nil {
			return nil, err
		}
		tooLong := len(table)-start > maxFieldBytes
		if c != ' ' && c != '\n' {
			if !tooLong {
				table = append(table, c)
			}
			continue
		}
		if tooLong || index == rootField {
			table = append(table[:start], '?')
		}
		table = append(table, c)
		start = len(table)
		index++
		if c == '\n' {
			index = 0
		}
	}
}
