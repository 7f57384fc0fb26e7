package s3test

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/johannesboyne/gofakes3"
)

// A Store is an HTTP handler for the S3 API with path-style addressing. It accepts any bytes as keys
// and is safe for concurrent use. Its Put and Delete methods bypass HTTP.
type Store struct {
	backend *backend
	handler http.Handler
}

// NewStore returns a store with the given empty buckets that keeps object files in dir. If dir is "",
// the store refuses uploads and only [Store.PutReader] adds objects. It fails if dir cannot be
// created or a bucket is named twice.
func NewStore(dir string, buckets ...string) (*Store, error) {
	if dir != "" {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("s3 server: %w", err)
		}
	}
	b := &backend{dir: dir, buckets: make(map[string]*bucket)}
	for _, name := range buckets {
		if err := b.CreateBucket(name); err != nil {
			return nil, fmt.Errorf("bucket %q: %w", name, err)
		}
	}
	return &Store{backend: b, handler: ifMatch(encodeListings(b, gofakes3.New(b).Server()))}, nil
}

// ServeHTTP implements http.Handler.
func (s *Store) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.handler.ServeHTTP(w, r) }

// Put copies the file at path to key and returns the ETag. It fails if the file cannot be read, the
// bucket does not exist or the object cannot be written.
func (s *Store) Put(bucket, key, path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	return s.backend.put(bucket, key, nil, f, nil)
}

// PutBytes is like [Store.Put] for data in memory. It fails if the bucket does not exist or the object
// cannot be written.
func (s *Store) PutBytes(bucket, key string, data []byte) (string, error) {
	return s.backend.put(bucket, key, nil, bytes.NewReader(data), nil)
}

// PutReader adds an object of size bytes that is read from data on demand and needs no disk space.
// The object is an hour old, like one of a dataset that was uploaded before the job began.
// It fails unless etag is one or more pairs of lower-case hexadecimal digits, the only form that
// gofakes3 can send.
func (s *Store) PutReader(bucket, key string, data io.ReaderAt, size int64, etag string) error {
	hash, err := hex.DecodeString(etag)
	if err != nil || etag == "" || hex.EncodeToString(hash) != etag {
		return fmt.Errorf("s3 server: ETag %q of %q: use pairs of lower-case hexadecimal digits", etag, key)
	}
	modTime := time.Now().Add(-time.Hour).UTC()
	return s.backend.insert(bucket, key, &object{data: data, size: size, hash: hash, time: modTime}, nil)
}

// Delete removes key. A missing bucket is an error.
func (s *Store) Delete(bucket, key string) error {
	_, err := s.backend.DeleteObject(bucket, key)
	return err
}
