package objstore

import (
	"context"
	"fmt"
)

// Encryption selects server-side encryption. The zero value leaves that to the bucket.
type Encryption struct {
	Algorithm string // as in S3: "AES256", "aws:kms" or "aws:kms:dsse"
	KeyID     string // of a KMS key; "" for the default key
}

// Encrypted returns a publisher that asks for e on each object that it creates. The error is [ErrInvalid] if w
// cannot do so.
func Encrypted(w Publisher, e Encryption) (Publisher, error) {
	if e == (Encryption{}) {
		return w, nil
	}
	encrypter, ok := w.(interface{ Encrypted(Encryption) Publisher })
	if !ok {
		return nil, fmt.Errorf("%w: only s3:// has options for server-side encryption", ErrInvalid)
	}
	return encrypter.Encrypted(e), nil
}

// A KeyKeeper is a [Publisher] whose objects can each have their own encryption key.
type KeyKeeper interface {
	// EncryptedLike returns a publisher that gives new objects the key of the given version, if that has one. The
	// error is [ErrChanged] or [ErrNotExist] unless the version is current.
	EncryptedLike(ctx context.Context, version Info) (Publisher, error)
}
