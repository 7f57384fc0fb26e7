package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

const readBytes = 1 << 20

// errDiffers indicates that a read returned incorrect data.
var errDiffers = errors.New("bytes differ from the source")

// openUncached opens path and drops its page cache, as a dataset larger than memory would.
func openUncached(path string) (io.ReadCloser, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	return f, nil
}

// A verifier compares a stream with its expected content.
type verifier struct {
	stream io.Reader
	want   []byte
	offset int
	buf    []byte
}

func newVerifier(stream io.Reader, want []byte) *verifier {
	return &verifier{stream: stream, want: want, buf: make([]byte, readBytes)}
}

// readTo verifies the stream up to the offset end.
func (v *verifier) readTo(ctx context.Context, end int) error {
	for v.offset < end {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		want := v.want[v.offset:min(end, v.offset+readBytes)]
		n, err := io.ReadFull(v.stream, v.buf[:len(want)])
		if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			return err
		}
		if got := v.buf[:n]; !bytes.Equal(got, want) {
			return fmt.Errorf("at byte %d: %w", v.offset+firstDifference(got, want), errDiffers)
		}
		v.offset += n
	}
	return nil
}

// finish verifies the rest of the stream, and that nothing follows it.
func (v *verifier) finish(ctx context.Context) error {
	if err := v.readTo(ctx, len(v.want)); err != nil {
		return err
	}
	extra, err := io.Copy(io.Discard, v.stream)
	if extra > 0 {
		return fmt.Errorf("at byte %d: %w", v.offset, errDiffers)
	}
	return err
}

func firstDifference(a, b []byte) int {
	for i := range a {
		if i >= len(b) || a[i] != b[i] {
			return i
		}
	}
	return len(a)
}
