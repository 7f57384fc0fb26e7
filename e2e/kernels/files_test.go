//go:build kernels

package kernels_test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"

	"golang.org/x/sys/unix"
)

// content is long enough for the kernel's readahead to reach its limit, and ends within a page.
var content = func() []byte {
	data := make([]byte, 6<<20+1234)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	return data
}()

// A reader returns an error unless the file at path has the bytes of want.
type reader func(path string, want []byte) error

var readers = map[string]reader{
	"plain":      reading(0, unix.FADV_NORMAL, 100_000),
	"large":      reading(0, unix.FADV_NORMAL, 8<<20),
	"sequential": reading(0, unix.FADV_SEQUENTIAL, 128<<10),
	"direct":     reading(unix.O_DIRECT, unix.FADV_NORMAL, 4<<20),
	"private":    mapping(unix.MAP_PRIVATE),
	"shared":     mapping(unix.MAP_SHARED),
	"cp": func(path string, want []byte) error {
		got, err := exec.Command("/bin/cp", path, "/proc/self/fd/1").Output()
		return errors.Join(err, compare(got, want))
	},
	"sha256sum": func(path string, want []byte) error {
		got, err := exec.Command("/usr/bin/sha256sum", path).Output()
		return errors.Join(err, compare(got, fmt.Appendf(nil, "%x  %s\n", sha256.Sum256(want), path)))
	},
}

func compare(got, want []byte) error {
	if !bytes.Equal(got, want) {
		return fmt.Errorf("got %d bytes that differ from the expected %d", len(got), len(want))
	}
	return nil
}

// reading reads in pieces of size bytes, and then drops the file from the page cache.
func reading(flags, advice, size int) reader {
	return func(path string, want []byte) error {
		f, err := os.OpenFile(path, flags, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		buf := make([]byte, size) // large allocations are aligned as O_DIRECT requires
		err = unix.Fadvise(int(f.Fd()), 0, 0, advice)
		for piece := range slices.Chunk(want, size) {
			n, readErr := f.Read(buf)
			if readErr == io.EOF {
				return io.ErrUnexpectedEOF
			}
			err = errors.Join(err, readErr, compare(buf[:n], piece))
		}
		return errors.Join(err, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
	}
}

// mapping reads through a mapping, and then drops the file from the page cache.
func mapping(flags int) reader {
	return func(path string, want []byte) error {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		mem, err := unix.Mmap(int(f.Fd()), 0, len(want), unix.PROT_READ, flags)
		if err != nil {
			return err
		}
		return errors.Join(compare(mem, want), unix.Munmap(mem), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
	}
}

// save writes a file through the mount rw in pieces of size bytes, renames it, checks the origin and deletes it.
func save(name string, data []byte, size int) error {
	f, err := os.Create("rw/" + name + ".tmp")
	if err != nil {
		return err
	}
	for piece := range slices.Chunk(data, size) {
		_, writeErr := f.Write(piece)
		err = errors.Join(err, writeErr)
	}
	err = errors.Join(err, f.Close(), os.Rename(f.Name(), "rw/"+name))
	stored, readErr := os.ReadFile("origin/" + name)
	return errors.Join(err, readErr, compare(stored, data), os.Remove("rw/"+name))
}
