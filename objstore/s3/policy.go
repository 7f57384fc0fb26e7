package s3

import (
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7/pkg/encrypt"

	"github.com/shardwell/shardwell/objstore"
)

// Encrypted is for [objstore.Encrypted]. The result is a *Writer.
func (w *Writer) Encrypted(e objstore.Encryption) objstore.Publisher {
	encrypted := w.requests
	encrypted.encryption = encryption(e)
	return newWriter(encrypted)
}

// encryption implements [encrypt.ServerSide], whose own types lack aws:kms:dsse.
type encryption objstore.Encryption

func (e encryption) Type() encrypt.Type {
	if strings.HasPrefix(e.Algorithm, "aws:kms") {
		return encrypt.KMS
	}
	return encrypt.S3
}

func (e encryption) Marshal(h http.Header) {
	if e.Algorithm != "" {
		h.Set(encrypt.SseGenericHeader, e.Algorithm)
	}
	if e.KeyID != "" {
		h.Set(encrypt.SseKmsKeyID, e.KeyID)
	}
}

// checkEncrypted warns once if the response to a PUT does not confirm its encryption.
func (r requests) checkEncrypted(h http.Header) {
	if r.encryption.Algorithm != "" && h.Get(encrypt.SseGenericHeader) == "" && !r.store.unencrypted.Swap(true) {
		r.store.log.Warn("the server does not confirm that it encrypts objects; check that it supports --sse",
			"bucket", r.store.cfg.Bucket)
	}
}

// remedy returns what to do if c is denied.
func (r requests) remedy(c call) string {
	switch {
	case c.permission != "":
		return "grant " + c.permission
	case r.encryption.Type() == encrypt.KMS:
		return "grant s3:PutObject, kms:GenerateDataKey and kms:Decrypt, and check --sse against the bucket's policy"
	}
	return "grant s3:PutObject, or set --sse as the bucket's policy demands"
}
