package s3

import (
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/encrypt"

	"github.com/shardwell/shardwell/objstore"
)

// Encrypted is for [objstore.Encrypted]. The result is a *Writer.
func (w *Writer) Encrypted(e objstore.Encryption) objstore.Publisher {
	encrypted := *w
	encrypted.encryption = encryption(e)
	return &encrypted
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

// createOptions returns the options of a request that starts an object. S3 refuses them on parts and completions.
func (w *Writer) createOptions(metadata map[string]string) minio.PutObjectOptions {
	return minio.PutObjectOptions{UserMetadata: metadata, ServerSideEncryption: w.encryption}
}

// checkEncrypted warns once if the headers of a new object do not confirm its encryption.
func (w *Writer) checkEncrypted(h http.Header) {
	if w.encryption.Algorithm != "" && h.Get(encrypt.SseGenericHeader) == "" && !w.store.unencrypted.Swap(true) {
		w.store.log.Warn("the server does not confirm that it encrypts objects; check that it supports --sse",
			"bucket", w.store.cfg.Bucket)
	}
}

// remedy returns what to do if c is denied.
func (w *Writer) remedy(c call) string {
	switch {
	case c.permission != "":
		return "grant " + c.permission
	case c.method == http.MethodHead:
		return "grant s3:ListBucket and s3:GetObject"
	case w.encryption.Type() == encrypt.KMS:
		return "grant s3:PutObject, kms:GenerateDataKey and kms:Decrypt, and check --sse against the bucket's policy"
	}
	return "grant s3:PutObject, or set --sse as the bucket's policy demands"
}
