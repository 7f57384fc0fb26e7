package manifest

import (
	"context"
	"errors"
	"io"
	"os"

	"github.com/shardwell/shardwell/base/budget"
)

// Scratch says where to create temporary files and which disk budget to charge. The zero value uses [os.TempDir] and
// has no limit.
type Scratch struct {
	Dir   string
	Files *budget.Files // charged for the files
}

// A ScratchFile is an unlinked temporary file that holds manifests one after another.
type ScratchFile struct {
	file  *os.File
	files *budget.Files
	size  int64 // charged; larger than the file after a failed write
}

// Create returns an empty file, which the caller must close. Errors come from [budget.Files.Charge] or the file system.
// After an error, nothing is charged.
func (s Scratch) Create(ctx context.Context) (*ScratchFile, error) {
	if err := s.Files.Charge(ctx, 0, 1); err != nil {
		return nil, err
	}
	file, err := os.CreateTemp(s.Dir, "shardwell-manifest-")
	if err != nil {
		s.Files.Release(0, 1)
		return nil, err
	}
	f := &ScratchFile{file: file, files: s.Files}
	if err := os.Remove(file.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Append adds a manifest to the file, as [Write] does, and returns a reader for that manifest. After an error, the
// caller must not append again.
func (f *ScratchFile) Append(ctx context.Context, h Header, entries Entries) (*io.SectionReader, error) {
	start := f.size
	if err := Write(scratchWriter{ctx, f}, h, entries); err != nil {
		return nil, err
	}
	return io.NewSectionReader(f.file, start, f.size-start), nil
}

// Close deletes the file and releases its charge. A second call returns [os.ErrClosed] and releases
// nothing.
func (f *ScratchFile) Close() error {
	if err := f.file.Close(); errors.Is(err, os.ErrClosed) {
		return err
	}
	f.files.Release(budget.Allocated(f.size), 1)
	return nil
}

// A scratchWriter charges for what it appends to a file.
type scratchWriter struct {
	ctx context.Context
	*ScratchFile
}

func (w scratchWriter) Write(p []byte) (int, error) {
	size := w.size + int64(len(p))
	if err := w.files.Charge(w.ctx, budget.Allocated(size)-budget.Allocated(w.size), 0); err != nil {
		return 0, err
	}
	w.size = size
	return w.file.Write(p)
}
