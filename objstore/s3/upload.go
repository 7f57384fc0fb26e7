package s3

import (
	"bytes"
	"cmp"
	"context"
	"encoding/xml"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// minPartBytes amortizes the request latency at 80 MB/s per stream.
	minPartBytes = 16 << 20
	maxParts     = 10000 // the S3 limit
	// parallelParts lets one upload reach about 2.5 GB/s.
	parallelParts = 32
	// cleanupTimeout bounds the removal of the remains of a failed or canceled operation.
	cleanupTimeout = 5 * time.Second
)

// An upload describes an object to create from local data or from another object.
type upload struct {
	key, previous string
	size          int64
	metadata      map[string]string // headers
	// setContent makes q carry the bytes [off, off+n).
	setContent func(q *query, off, n int64)
	progress   func(n int64) // called for each part; may be nil
}

func (u upload) condition() map[string]string {
	if u.previous == "" {
		return map[string]string{"If-None-Match": "*"}
	}
	return map[string]string{"If-Match": quotedETag(u.previous)}
}

// send creates the object with one request or a multipart upload.
func (w *Writer) send(ctx context.Context, u upload) (result, error) {
	if u.size <= minPartBytes {
		q := query{method: http.MethodPut, key: u.key, header: u.condition()}
		maps.Copy(q.header, u.metadata)
		u.setContent(&q, 0, u.size)
		return w.call(ctx, q)
	}
	m, err := w.sendParts(ctx, u)
	if err != nil {
		return result{}, err
	}
	res, err := w.complete(ctx, u, m)
	if err != nil {
		w.cleanUp(ctx, u.key, m.UploadID)
	}
	return res, err
}

// cleanUp aborts a failed upload, even if ctx is done.
func (w *Writer) cleanUp(ctx context.Context, key, id string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = w.abort(ctx, key, id) // AbortUploads tries again
}

// A multipart is an upload that has all its parts.
type multipart struct {
	UploadID, WriteID string
	Size              int64
	Parts             []completedPart
}

type completedPart struct {
	PartNumber int
	ETag       string
}

// sendParts starts a multipart upload and sends all parts.
func (w *Writer) sendParts(ctx context.Context, u upload) (multipart, error) {
	res, err := w.call(ctx, query{method: http.MethodPost, key: u.key, params: url.Values{"uploads": {""}}, header: u.metadata})
	id := res.UploadID
	if err != nil || id == "" {
		return multipart{}, cmp.Or(err, errNotS3)
	}
	partBytes := max(minPartBytes, (u.size+maxParts-1)/maxParts)
	parts := make([]completedPart, (u.size+partBytes-1)/partBytes)
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(parallelParts)
	for i := range parts {
		group.Go(func() error {
			if err := groupCtx.Err(); err != nil {
				return err
			}
			q := query{method: http.MethodPut, key: u.key, header: map[string]string{},
				params: url.Values{"uploadId": {id}, "partNumber": {strconv.Itoa(i + 1)}}}
			off := int64(i) * partBytes
			u.setContent(&q, off, min(partBytes, u.size-off))
			res, err := w.call(groupCtx, q)
			parts[i] = completedPart{i + 1, res.ETag}
			if err == nil && u.progress != nil {
				u.progress(min(partBytes, u.size-off))
			}
			return err
		})
	}
	if err := group.Wait(); err != nil {
		w.cleanUp(ctx, u.key, id)
		return multipart{}, err
	}
	return multipart{id, u.metadata[writeIDHeader], u.size, parts}, nil
}

func (w *Writer) complete(ctx context.Context, u upload, m multipart) (result, error) {
	body, err := xml.Marshal(struct {
		XMLName xml.Name `xml:"http://s3.amazonaws.com/doc/2006-03-01/ CompleteMultipartUpload"`
		Part    []completedPart
	}{Part: m.Parts})
	if err != nil {
		return result{}, err
	}
	return w.call(ctx, query{method: http.MethodPost, key: u.key, params: url.Values{"uploadId": {m.UploadID}},
		header: u.condition(), body: io.NewSectionReader(bytes.NewReader(body), 0, int64(len(body)))})
}

func (w *Writer) abort(ctx context.Context, key, id string) error {
	_, err := w.call(ctx, query{method: http.MethodDelete, key: key, params: url.Values{"uploadId": {id}}})
	return err
}

// AbortUploads implements [objstore.Writer]. Each call examines the first 1000 uploads.
func (w *Writer) AbortUploads(ctx context.Context, dir string, before time.Time) error {
	res, err := w.call(ctx, query{method: http.MethodGet, params: url.Values{"uploads": {""}, "prefix": {dir}}})
	for _, u := range res.Upload {
		// Without an upload ID, the request would delete the object.
		if t := parseTime(u.Initiated); !t.IsZero() && t.Before(before) && u.UploadID != "" && strings.HasPrefix(u.Key, dir) {
			err = errors.Join(err, w.abort(ctx, u.Key, u.UploadID))
		}
	}
	return err
}
