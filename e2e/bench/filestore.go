package main

import (
	"archive/tar"
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/dataset"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// A fileStore is an origin that takes little CPU time from the nodes: it sends generated files from the
// page cache with sendfile. It keeps uploads in shared memory. Add all files before the first request.
type fileStore struct {
	store *s3test.Store
	dir   string                // keeps the generated files between runs
	files map[string]storedFile // by key
}

type storedFile struct {
	*mappedFile
	path   string
	header http.Header // of the store's response to HEAD
}

// withFileStore calls f with an empty store.
func withFileStore(f func(*fileStore) error) error {
	tools, err := cluster.Prepare()
	if err != nil {
		return err
	}
	uploads, err := os.MkdirTemp("/dev/shm", "bench-uploads")
	if err != nil {
		return err
	}
	defer os.RemoveAll(uploads)
	store, err := s3test.NewStore(uploads, bucket, partBucket)
	if err != nil {
		return err
	}
	return f(&fileStore{store, filepath.Join(tools.Root, ".cache/training"), make(map[string]storedFile)})
}

// add serves the file at path under key. If the file does not exist, generate writes it.
func (s *fileStore) add(key, path string, generate func(io.Writer) error) error {
	if _, err := os.Stat(path); err != nil {
		if err := generateFile(path, generate); err != nil {
			return err
		}
	}
	m, err := mapFile(path)
	if err != nil {
		return err
	}
	return s.serve(key, path, m)
}

// addTree serves the files below dir under a prefix. Hard links share one mapping.
func (s *fileStore) addTree(prefix, dir string) error {
	byInode := make(map[uint64]*mappedFile)
	return filepath.Walk(dir, func(path string, info os.FileInfo, err error) error {
		if err != nil || info.IsDir() {
			return err
		}
		inode := info.Sys().(*syscall.Stat_t).Ino
		if byInode[inode] == nil {
			byInode[inode], err = mapFile(path)
		}
		if err != nil {
			return err
		}
		return s.serve(prefix+strings.TrimPrefix(path, dir), path, byInode[inode])
	})
}

func (s *fileStore) serve(key, path string, m *mappedFile) error {
	if err := s.store.PutReader(bucket, key, m, int64(len(m.data)), fmt.Sprintf("%032x", len(s.files)+1)); err != nil {
		return err
	}
	head := httptest.NewRecorder()
	s.store.ServeHTTP(head, httptest.NewRequest(http.MethodHead, "/"+bucket+"/"+key, nil))
	s.files[key] = storedFile{m, path, head.Header()}
	return nil
}

// generateFile creates a file atomically. It syncs, because writeback would slow down a measurement.
func generateFile(path string, generate func(io.Writer) error) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), "partial")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	if err := errors.Join(generate(f), f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}

// addCheckpoint adds a file of random bytes.
func (s *fileStore) addCheckpoint(key string, size int64) error {
	return s.add(key, filepath.Join(s.dir, fmt.Sprint("checkpoint-", size)), func(w io.Writer) error {
		_, err := io.Copy(w, dataset.Random{Seed: seed, Size: size}.Reader())
		return err
	})
}

const (
	sampleBytes  = 100_000
	samplesPerMB = 1_000_000 / sampleBytes
)

func shardName(index int) string { return fmt.Sprintf("train-%06d.tar", index) }

func (s *fileStore) shardDir(mb int) string { return filepath.Join(s.dir, fmt.Sprint("shards-", mb)) }

// addShards adds WebDataset shards with mb MB of samples each.
func (s *fileStore) addShards(prefix string, count, mb int) error {
	for i := range count {
		generate := func(w io.Writer) error { return writeShard(w, i, mb*samplesPerMB) }
		if err := s.add(prefix+"/"+shardName(i), filepath.Join(s.shardDir(mb), shardName(i)), generate); err != nil {
			return err
		}
	}
	return nil
}

// addLinkedShards is like addShards, but the shards are hard links to a few files. It returns their directory.
func (s *fileStore) addLinkedShards(prefix string, count, mb int) (dir string, _ error) {
	const distinct = 4
	dir = fmt.Sprint(s.shardDir(mb), "-links-", count)
	if err := errors.Join(s.addShards("distinct", distinct, mb), os.MkdirAll(dir, 0o755)); err != nil {
		return "", err
	}
	for i := range count {
		err := os.Link(filepath.Join(s.shardDir(mb), shardName(i%distinct)), filepath.Join(dir, shardName(i)))
		if err != nil && !errors.Is(err, os.ErrExist) {
			return "", err
		}
	}
	return dir, s.addTree(prefix, dir)
}

// writeShard writes a tar file of samples that each start with the CRC-32 of their other bytes.
func writeShard(w io.Writer, index, samples int) error {
	rng := rand.New(rand.NewPCG(seed, uint64(index)))
	archive := tar.NewWriter(w)
	sample := make([]byte, sampleBytes)
	body := sample[crc32.Size:]
	for i := range samples {
		copy(body, tile()[rng.IntN(len(tile())-sampleBytes):])
		binary.BigEndian.PutUint32(sample, crc32.ChecksumIEEE(body))
		header := &tar.Header{Name: fmt.Sprintf("%06d%04d.bin", index, i), Size: sampleBytes, Mode: 0o644}
		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		if _, err := archive.Write(sample); err != nil {
			return err
		}
	}
	return archive.Close()
}

func (s *fileStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	file, ok := s.files[strings.TrimPrefix(r.URL.Path, "/"+bucket+"/")]
	if !ok || r.Method != http.MethodGet {
		// On a full link each write waits for its turn, so a listing must not be sent in many small pieces.
		body := bufio.NewWriterSize(w, 256<<10)
		multipartStore{s.store}.ServeHTTP(bufferedResponse{w, body}, r)
		_ = body.Flush() // the client has gone
		return
	}
	f, err := os.Open(file.path)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	defer f.Close()
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("ETag", file.header.Get("ETag"))
	w.Header().Set("Last-Modified", file.header.Get("Last-Modified"))
	http.ServeContent(headerFlusher{w}, r, "", time.Time{}, f)
}

// A headerFlusher sends the header before the body waits for bandwidth.
type headerFlusher struct{ http.ResponseWriter }

func (w headerFlusher) ReadFrom(body io.Reader) (int64, error) {
	if err := http.NewResponseController(w.ResponseWriter).Flush(); err != nil {
		return 0, err
	}
	return io.Copy(w.ResponseWriter, body)
}

type bufferedResponse struct {
	http.ResponseWriter
	body *bufio.Writer
}

func (w bufferedResponse) Write(p []byte) (int, error) { return w.body.Write(p) }
