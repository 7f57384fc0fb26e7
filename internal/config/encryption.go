package config

import (
	"errors"
	"fmt"
	"regexp"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// SSEBucket is the value of the option sse that selects the bucket's default, whatever the node's setting is.
const SSEBucket = "bucket"

// keyIDPattern matches what can be sent as the ID, ARN or alias of a KMS key.
var keyIDPattern = regexp.MustCompile(`^[!-~]{0,1000}$`)

// Encryption returns the server-side encryption of new objects.
func (c Config) Encryption() objstore.Encryption {
	if c.SSE == SSEBucket {
		return objstore.Encryption{}
	}
	return objstore.Encryption{Algorithm: c.SSE, KeyID: c.SSEKMSKeyID}
}

// WithoutEncryption returns a copy of c that leaves the encryption to the bucket.
func (c Config) WithoutEncryption() Config {
	c.SSE = ""
	c.SSEKMSKeyID = ""
	return c
}

// DefaultsFor returns the settings of the node c that a request inherits if it stores objects at uri. Only S3 has
// options for encryption.
func (c Config) DefaultsFor(uri string) Config {
	if u, err := ParseURI(uri); err == nil && u.Scheme() != chunk.SchemeS3 {
		return c.WithoutEncryption()
	}
	return c
}

// AdviseOnEncryption adds advice to err, the result of a write with the options c, if the origin may have refused the
// encryption that c has inherited from node. Only a request with its own credentials can follow the advice.
func (c Config) AdviseOnEncryption(err error, node Config) error {
	isInherited := c.SSE != "" && c.Encryption() == node.Encryption()
	isRefusal := errors.Is(err, objstore.ErrInvalid) || errors.Is(err, objstore.ErrPermission)
	if !isInherited || !isRefusal {
		return err
	}
	return fmt.Errorf("%w; the write has the node's encryption (%s): to use the bucket's default instead, "+
		"set `sse: bucket` on the volume, or mount with `--sse bucket`", err, c.SSE)
}

func (c Config) usesKMS() bool { return c.SSE == "aws:kms" || c.SSE == "aws:kms:dsse" }

func checkEncryption(c Config) *problem {
	switch {
	case !c.usesKMS() && c.SSE != "AES256" && c.SSE != SSEBucket && c.SSE != "":
		what := fmt.Sprintf("%q is not a type of server-side encryption", c.SSE)
		return &problem{[]string{"sse"}, what, "use AES256, aws:kms, aws:kms:dsse or bucket"}
	case !c.usesKMS() && c.SSEKMSKeyID != "":
		return &problem{[]string{"sse-kms-key-id"}, "only encryption with KMS has a key", "use --sse aws:kms"}
	case !keyIDPattern.MatchString(c.SSEKMSKeyID):
		return &problem{[]string{"sse-kms-key-id"}, "the KMS key is malformed", "use its ID, ARN or alias"}
	}
	return nil
}
