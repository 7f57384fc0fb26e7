package main

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"runtime"
	"strings"
)

// An extent is a range of a file.
type extent struct {
	Name          string
	Offset, Bytes int64
}

// A readerTask is what the application of one node reads. The application is a separate process, so that its CPU
// time and memory can be measured.
type readerTask struct {
	Root      string     // a directory or an HTTPS URL
	Threads   [][]extent // each thread reads its extents in order
	CallBytes int64      // size of a read call
}

const wordBytes = 8

// wordAt returns the content of a pattern file at an offset, which is a multiple of wordBytes.
func wordAt(off int64) uint64 { return uint64(off+1) * 0x9e3779b97f4a7c15 }

func writePattern(w io.Writer, size int64) error {
	out := bufio.NewWriterSize(w, readBytes)
	for off := int64(0); off < size; off += wordBytes {
		_, _ = out.Write(binary.LittleEndian.AppendUint64(out.AvailableBuffer(), wordAt(off))) // Flush returns the error
	}
	return out.Flush()
}

// checkPattern reads an extent from r through buf, and verifies one word in every 4 KiB.
func checkPattern(r io.Reader, e extent, buf []byte) error {
	for off, end := e.Offset, e.Offset+e.Bytes; off < end; {
		n, err := io.ReadFull(r, buf[:min(int64(len(buf)), end-off)])
		if err != nil {
			return fmt.Errorf("read %s at %d: %w", e.Name, off, err)
		}
		for i := -off & (wordBytes - 1); i+wordBytes <= int64(n); i += 4 << 10 {
			if binary.LittleEndian.Uint64(buf[i:]) != wordAt(off+i) {
				return fmt.Errorf("read %s at %d: wrong bytes", e.Name, off+i)
			}
		}
		off += int64(n)
	}
	return nil
}

// runReader carries out the readerTask in the JSON file at path.
func runReader(path string) error {
	var task readerTask
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, &task); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	read := task.readFiles
	if strings.HasPrefix(task.Root, "https://") {
		read = task.readObjects
	}
	_, err = atOnce(len(task.Threads), func(i int) error { return read(task.Threads[i], make([]byte, task.CallBytes)) })
	return err
}

// readFiles keeps each file open from its first extent to its last.
func (t readerTask) readFiles(extents []extent, buf []byte) error {
	runtime.LockOSThread() // mounts tell readers apart by thread
	defer runtime.UnlockOSThread()
	last := make(map[string]int)
	for i, e := range extents {
		last[e.Name] = i
	}
	files := make(map[string]*os.File)
	for i, e := range extents {
		if files[e.Name] == nil {
			fd, err := open(t.Root + "/" + e.Name)
			if err != nil {
				return err
			}
			files[e.Name] = os.NewFile(uintptr(fd), e.Name)
		}
		if err := checkPattern(io.NewSectionReader(files[e.Name], e.Offset, e.Bytes), e, buf); err != nil {
			return err
		}
		if last[e.Name] == i {
			files[e.Name].Close()
		}
	}
	return nil
}

// readObjects sends one unsigned GET for each extent, all on one connection.
func (t readerTask) readObjects(extents []extent, buf []byte) error {
	client := http.Client{Transport: new(http.Transport)}
	for _, e := range extents {
		request, err := http.NewRequest(http.MethodGet, t.Root+"/"+e.Name, nil)
		if err != nil {
			return err
		}
		request.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", e.Offset, e.Offset+e.Bytes-1))
		response, err := client.Do(request)
		if err != nil {
			return err
		}
		if err := errors.Join(checkPattern(response.Body, e, buf), response.Body.Close()); err != nil {
			return fmt.Errorf("%s: %w", response.Status, err)
		}
	}
	return nil
}
