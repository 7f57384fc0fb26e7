package main

import (
	"crypto/md5"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"

	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// partBucket holds each part of a multipart upload as an object.
const partBucket = "parts"

// A multipartStore completes a multipart upload without touching its data, as S3 does. A plain s3test.Store copies
// and hashes all parts again under one lock, which delays a multipart upload but not a single PUT. A completion
// checks no preconditions.
type multipartStore struct{ *s3test.Store }

func partPath(upload, number string) string { return "/" + partBucket + "/" + upload + "-" + number }

func (s multipartStore) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	upload := query.Get("uploadId")
	switch {
	case upload != "" && r.Method == http.MethodPut:
		r = r.Clone(r.Context())
		r.URL = &url.URL{Path: partPath(upload, query.Get("partNumber"))}
		s.Store.ServeHTTP(w, r)
	case upload != "" && r.Method == http.MethodPost:
		if err := s.complete(w, r, upload); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		}
	default:
		s.Store.ServeHTTP(w, r)
	}
}

func (s multipartStore) call(r *http.Request) *http.Response {
	response := httptest.NewRecorder()
	s.Store.ServeHTTP(response, r)
	return response.Result()
}

func (s multipartStore) complete(w io.Writer, r *http.Request, upload string) error {
	var list struct {
		Part []struct{ PartNumber, ETag string }
	}
	if err := xml.NewDecoder(r.Body).Decode(&list); err != nil {
		return err
	}
	object := joinedParts{store: s}
	var size int64
	for _, part := range list.Part {
		path := partPath(upload, part.PartNumber)
		head := s.call(httptest.NewRequest(http.MethodHead, path, nil))
		if head.StatusCode != http.StatusOK {
			return fmt.Errorf("part %s was not uploaded", part.PartNumber)
		}
		object.parts = append(object.parts, extent{path, size, head.ContentLength})
		size += head.ContentLength
	}
	key := strings.TrimPrefix(r.URL.Path, "/"+bucket+"/")
	etag := fmt.Sprintf("%x", md5.Sum(fmt.Append(nil, list)))
	if err := s.PutReader(bucket, key, object, size, etag); err != nil {
		return err
	}
	s.call(httptest.NewRequest(http.MethodDelete, r.URL.RequestURI(), nil)) // ends the upload
	type CompleteMultipartUploadResult struct{ Bucket, Key, ETag string }
	return xml.NewEncoder(w).Encode(CompleteMultipartUploadResult{bucket, key, `"` + etag + `"`})
}

// joinedParts is the content of a completed upload.
type joinedParts struct {
	store multipartStore
	parts []extent // the path of each part, and its place in the object
}

func (j joinedParts) ReadAt(p []byte, off int64) (n int, _ error) {
	for _, part := range j.parts {
		skip := off + int64(n) - part.Offset
		length := min(int64(len(p)-n), part.Bytes-skip)
		if length <= 0 {
			continue
		}
		r := httptest.NewRequest(http.MethodGet, part.Name, nil)
		r.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", skip, skip+length-1))
		got, err := io.ReadFull(j.store.call(r).Body, p[n:][:length])
		n += got
		if err != nil {
			return n, err
		}
	}
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}
