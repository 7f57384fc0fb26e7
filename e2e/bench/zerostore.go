package main

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// zeroSliceBytes is how much a zeroStore sends or receives between two waits.
const zeroSliceBytes = 128 << 10

// A zeroStore is an origin whose large objects hold zeros and take no space. It discards the parts of uploads.
type zeroStore struct {
	store    *s3test.Store
	partRate float64 // bytes per second

	mu      sync.Mutex
	uploads map[string]map[string]int64 // sizes by key and part number
}

func newZeroStore(dir string, partRate float64) (*zeroStore, error) {
	store, err := s3test.NewStore(dir, bucket)
	return &zeroStore{store: store, partRate: partRate, uploads: make(map[string]map[string]int64)}, err
}

type zeros struct{}

func (zeros) ReadAt(p []byte, _ int64) (int, error) {
	clear(p)
	return len(p), nil
}

const zeroETag = "00000000000000000000000000000001"

func (s *zeroStore) put(key string, size int64) error {
	return s.store.PutReader(bucket, key, zeros{}, size, zeroETag)
}

// A slicedResponse writes its body in large slices, each of which costs the origin's pacer a timer.
type slicedResponse struct {
	http.ResponseWriter
	body *bufio.Writer
}

func (w slicedResponse) Write(p []byte) (int, error) { return w.body.Write(p) }

func (s *zeroStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, key, _ := strings.Cut(r.URL.Path[1:], "/")
	query := r.URL.Query()
	switch {
	case r.Method == http.MethodPost && query.Has("uploads"):
		s.mu.Lock()
		defer s.mu.Unlock()
		s.uploads[key] = make(map[string]int64)
		fmt.Fprint(w, "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
	case r.Method == http.MethodPut && query.Has("uploadId"):
		size, err := s.discard(r)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.uploads[key][query.Get("partNumber")] = size
		w.Header().Set("ETag", strconv.Quote(zeroETag))
	case r.Method == http.MethodPost && query.Has("uploadId"):
		if err := s.put(key, s.uploadedBytes(key)); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprintf(w, "<CompleteMultipartUploadResult><Bucket>%s</Bucket><Key>%s</Key><ETag>%q</ETag>"+
			"</CompleteMultipartUploadResult>", bucket, key, zeroETag)
	default:
		body := bufio.NewWriterSize(struct{ io.Writer }{w}, zeroSliceBytes)
		s.store.ServeHTTP(slicedResponse{w, body}, r)
		_ = body.Flush() // the client has gone
	}
}

// discard reads a part at partRate, and returns the size of its data.
func (s *zeroStore) discard(r *http.Request) (size int64, err error) {
	due := time.Now()
	for err == nil {
		var n int64
		n, err = io.CopyN(io.Discard, r.Body, zeroSliceBytes)
		size += n
		due = due.Add(time.Duration(float64(n) / s.partRate * float64(time.Second)))
		time.Sleep(time.Until(due))
	}
	if err != io.EOF {
		return 0, err
	}
	if decoded := r.Header.Get("X-Amz-Decoded-Content-Length"); decoded != "" {
		return strconv.ParseInt(decoded, 10, 64)
	}
	return size, nil
}

// uploadedBytes returns the size of the parts of a key's latest upload.
func (s *zeroStore) uploadedBytes(key string) (sum int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, size := range s.uploads[key] {
		sum += size
	}
	return sum
}
