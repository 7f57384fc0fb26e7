package s3

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"io/fs"
	"net/http"

	"github.com/shardwell/shardwell/objstore"
)

// Create uploads a new object of at most 5 GiB in one request. The error wraps [fs.ErrExist] if key
// exists and the server supports conditional writes.
func (s *Store) Create(ctx context.Context, key string, content *io.SectionReader) error {
	hash := sha256.New()
	if _, err := io.Copy(hash, io.NewSectionReader(content, 0, content.Size())); err != nil {
		return err
	}
	return s.modify(ctx, query{method: http.MethodPut, key: key, header: map[string]string{"If-None-Match": "*"},
		body: content, bodySHA256: hex.EncodeToString(hash.Sum(nil))})
}

// Delete deletes key. Deleting a missing key succeeds.
func (s *Store) Delete(ctx context.Context, key string) error {
	return s.modify(ctx, query{method: http.MethodDelete, key: key})
}

func (s *Store) modify(ctx context.Context, q query) error {
	if err := checkKey(q.key); err != nil {
		return err
	}
	x := s.do(ctx, q)
	if x.discard(); !x.failed() {
		return nil
	}
	err := failure(objstore.OpHead, x) // statuses have no operation-specific meaning, as for HEAD
	if x.status == http.StatusPreconditionFailed {
		err = fs.ErrExist
	}
	return fmt.Errorf("%s s3://%s/%s: %w", q.method, s.cfg.Bucket, q.key, err)
}
