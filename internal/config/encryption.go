package config

import (
	"fmt"
	"regexp"

	"github.com/shardwell/shardwell/objstore"
)

// keyIDPattern matches what can be sent as the ID, ARN or alias of a KMS key.
var keyIDPattern = regexp.MustCompile(`^[!-~]{0,1000}$`)

// Encryption returns the server-side encryption of new objects.
func (c Config) Encryption() objstore.Encryption {
	return objstore.Encryption{Algorithm: c.SSE, KeyID: c.SSEKMSKeyID}
}

func checkEncryption(c Config) *problem {
	usesKMS := c.SSE == "aws:kms" || c.SSE == "aws:kms:dsse"
	switch {
	case !usesKMS && c.SSE != "AES256" && c.SSE != "":
		what := fmt.Sprintf("%q is not a type of server-side encryption", c.SSE)
		return &problem{[]string{"sse"}, what, "use AES256, aws:kms or aws:kms:dsse"}
	case !usesKMS && c.SSEKMSKeyID != "":
		return &problem{[]string{"sse-kms-key-id"}, "only encryption with KMS has a key", "use --sse aws:kms"}
	case !keyIDPattern.MatchString(c.SSEKMSKeyID):
		return &problem{[]string{"sse-kms-key-id"}, "the KMS key is malformed", "use its ID, ARN or alias"}
	}
	return nil
}
