package origin

import (
	"bytes"
	"crypto/md5"
	"encoding/hex"
	"io"
	"net/http"
	"strings"

	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// memoryBucket holds all objects of a [Memory].
const memoryBucket = "memory"

// Memory is a read-only [s3test.Store] without files that serves the same objects under every
// bucket name. It is safe for concurrent use.
type Memory struct {
	store *s3test.Store
}

// NewMemory returns an empty store.
func NewMemory() *Memory {
	store, err := s3test.NewStore("", memoryBucket)
	if err != nil {
		panic(err) // only a directory or a repeated bucket can fail
	}
	return &Memory{store: store}
}

// Put writes an object and returns its ETag.
func (m *Memory) Put(key string, data []byte) string {
	sum := md5.Sum(data)
	etag := hex.EncodeToString(sum[:])
	m.PutReader(key, bytes.NewReader(data), int64(len(data)), etag)
	return etag
}

// PutReader adds an object whose contents are read on demand. It panics unless etag consists of
// pairs of lower-case hexadecimal digits.
func (m *Memory) PutReader(key string, data io.ReaderAt, size int64, etag string) {
	if err := m.store.PutReader(memoryBucket, key, data, size, etag); err != nil {
		panic(err)
	}
}

// ServeHTTP implements http.Handler.
func (m *Memory) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		writeError(w, r, http.StatusMethodNotAllowed, "MethodNotAllowed")
		return
	}
	_, key, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	r = r.Clone(r.Context())
	r.URL.Path = "/" + memoryBucket + "/" + key
	m.store.ServeHTTP(w, r)
}
