package main

import (
	"archive/tar"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// A dataset holds the reference data that reads are compared with.
type dataset struct {
	shards     []sourceFile
	checkpoint sourceFile
}

// A sourceFile is a memory-mapped reference file.
type sourceFile struct {
	key  string // object key
	path string
	data []byte
}

func (d *dataset) files() []sourceFile {
	return append(d.shards[:len(d.shards):len(d.shards)], d.checkpoint)
}

func totalBytes(files []sourceFile) (n int64) {
	for _, s := range files {
		n += int64(len(s.data))
	}
	return n
}

func (d *dataset) close() {
	for _, f := range d.files() {
		if f.data != nil {
			_ = unix.Munmap(f.data)
		}
	}
}

// makeDataset generates WebDataset shards and a checkpoint in dir.
func makeDataset(ctx context.Context, dir string) (*dataset, error) {
	d := &dataset{shards: make([]sourceFile, shardCount)}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(runtime.GOMAXPROCS(0))
	for i := range d.shards {
		group.Go(func() (err error) {
			key := fmt.Sprintf(shardName, i)
			d.shards[i], err = makeFile(dir, key, func(f *os.File) error { return writeShard(ctx, f, i) })
			return err
		})
	}
	group.Go(func() (err error) {
		d.checkpoint, err = makeFile(dir, "checkpoints/step-1000.bin", func(f *os.File) error {
			_, err := io.CopyN(f, noise(shardCount), checkpointSize)
			return err
		})
		return err
	})
	if err := group.Wait(); err != nil {
		d.close()
		return nil, err
	}
	return d, nil
}

// makeFile creates a file with write and maps it into memory.
func makeFile(dir, key string, write func(*os.File) error) (sourceFile, error) {
	s := sourceFile{key: key, path: filepath.Join(dir, key)}
	if err := os.MkdirAll(filepath.Dir(s.path), 0o700); err != nil {
		return s, err
	}
	f, err := os.Create(s.path)
	if err != nil {
		return s, err
	}
	defer f.Close()
	if err := write(f); err != nil {
		return s, err
	}
	size, err := f.Seek(0, 1)
	if err != nil {
		return s, err
	}
	s.data, err = unix.Mmap(int(f.Fd()), 0, int(size), unix.PROT_READ, unix.MAP_SHARED)
	return s, err
}

// writeShard writes a WebDataset shard: a tar archive with one file for each sample.
func writeShard(ctx context.Context, f *os.File, shard int) error {
	w := tar.NewWriter(f)
	content := noise(shard)
	for i := range samplesInShard {
		if err := ctx.Err(); err != nil {
			return err
		}
		name := fmt.Sprintf("sample-%08d.bin", shard*samplesInShard+i)
		if err := w.WriteHeader(&tar.Header{Name: name, Mode: 0o644, Size: sampleBytes}); err != nil {
			return err
		}
		if _, err := io.CopyN(w, content, sampleBytes); err != nil {
			return err
		}
	}
	return w.Close()
}

// noise returns incompressible bytes, which differ for each file number below 256.
func noise(file int) io.Reader { return rand.NewChaCha8([32]byte{seed, byte(file)}) }
