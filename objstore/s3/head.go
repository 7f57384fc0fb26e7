package s3

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/encrypt"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
	"github.com/shardwell/shardwell/objstore/writer"
)

// Head implements [objstore.Store].
func (s *Store) Head(ctx context.Context, key string) (objstore.Info, error) {
	info, err := s.head(ctx, key)
	return info, s.fail(objstore.OpHead, key, err)
}

// Authorizing returns a view of s whose Head succeeds only if the credentials may also read the object's content. For
// an object with a KMS key, this takes a second request, because S3 does not check kms:Decrypt for a HEAD.
func (s *Store) Authorizing() objstore.Store { return authorizingStore{s} }

type authorizingStore struct{ *Store }

func (s authorizingStore) Head(ctx context.Context, key string) (objstore.Info, error) {
	info, err := s.stat(ctx, key, true)
	return info, s.fail(objstore.OpHead, key, err)
}

// needsDecrypt reports whether a response describes an object whose data only a KMS key can decrypt.
func needsDecrypt(x *exchange) bool {
	return x.object.Size > 0 && encryption{Algorithm: x.header.Get(encrypt.SseGenericHeader)}.Type() == encrypt.KMS
}

func (s *Store) head(ctx context.Context, key string) (objstore.Info, error) {
	return s.stat(ctx, key, false)
}

func (s *Store) stat(ctx context.Context, key string, authorize bool) (objstore.Info, error) {
	if err := checkKey(key); err != nil {
		return objstore.Info{}, err
	}
	x := s.statObject(ctx, key, "")
	if !x.failed() {
		needsGet := authorize && needsDecrypt(x)
		s.headNeededGet.Store(needsGet)
		if info, err := s.parseInfo(key, x); err == nil && !needsGet {
			return info, nil
		}
	} else if !inconclusive(x) {
		return objstore.Info{}, failure(objstore.OpHead, x)
	}
	// A GET of the first byte yields either the metadata or an error body with the reason.
	var firstByte minio.GetObjectOptions
	firstByte.Set("Range", "bytes=0-0")
	x = s.getObject(ctx, key, firstByte)
	if x.status == http.StatusRequestedRangeNotSatisfiable { // an empty object
		x = s.getObject(ctx, key, minio.GetObjectOptions{})
	}
	if x.failed() {
		return objstore.Info{}, failure(objstore.OpHead, x)
	}
	defer x.discard()
	switch {
	case x.header.Get("Content-Range") != "":
		x.object.Size = httpio.ObjectSize(x.header)
	case x.status == http.StatusPartialContent:
		x.object.Size = -1
	}
	info, err := s.parseInfo(key, x)
	if err != nil {
		return info, cmp.Or(embeddedError(objstore.OpHead, x), err)
	}
	return info, nil
}

// inconclusive reports whether a failed HEAD leaves the reason open or may be specific to HEAD.
func inconclusive(x *exchange) bool {
	if x.err != nil {
		return false
	}
	r := parseError(x)
	return r.needsProof() || r.class() == objstore.ErrInvalid || (r.code == "" && x.status == http.StatusForbidden)
}

// parseInfo validates and returns the metadata in a successful response for a whole object.
func (s *Store) parseInfo(key string, x *exchange) (objstore.Info, error) {
	if err := checkEncoding(x.header); err != nil {
		return objstore.Info{}, err
	}
	object := x.object
	if object.Size < 0 || object.Size > chunk.MaxObjectBytes {
		return objstore.Info{}, fmt.Errorf("missing or invalid object size (%d) in the response", object.Size)
	}
	tag := s.version(cleanETag(object.ETag), object.LastModified).String()
	if tag == "" {
		return objstore.Info{}, invalid("%w", errNoValidator)
	}
	info := objstore.Info{Key: key, Size: object.Size, ETag: tag, ModTime: object.LastModified.UTC()}
	info.LinkTarget = writer.LinkTarget(info.Size, x.header.Get(metadataPrefix+writer.LinkMark))
	info.FileTime = writer.FileTime(x.header.Get(metadataPrefix + writer.FileTimeMark))
	info.WriteID = writer.WriteID(x.header.Get(metadataPrefix + writer.WriteIDMark))
	made, err := time.Parse(time.RFC3339Nano, x.header.Get(metadataPrefix+writer.MadeMark))
	if err == nil {
		info.ModTime = made.UTC()
	}
	return info, nil
}
