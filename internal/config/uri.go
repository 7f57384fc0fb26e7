package config

import (
	"cmp"
	"fmt"
	"path"
	"path/filepath"
	"strings"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/hf"
)

// A URI identifies the objects under a bucket prefix or a directory.
type URI struct {
	Cloud  string // "gs" or "az"; empty for other schemes
	Bucket string // bucket or container, or Hub repository and revision; empty for a directory
	Prefix string // key prefix, verbatim
	Dir    string // absolute path; empty for a bucket
}

// ParseURI parses s3://BUCKET[/PREFIX], hf://[TYPE/]OWNER/NAME[@REVISION][/PREFIX] or file:///DIR. It also accepts
// gs:// and az:// in place of s3://. It does not decode percent escapes. Errors have type *[Error].
func ParseURI(s string) (URI, error) {
	fail := func(what, do string) (URI, error) {
		return URI{}, &Error{What: fmt.Sprintf("%q %s", s, what), Do: do}
	}
	if strings.ContainsAny(s, "\x00\n\r") {
		return fail("contains a control character", "")
	}
	scheme, rest, found := strings.Cut(s, "://")
	switch {
	case !found:
		return fail("is not a URI", "use s3://BUCKET/PREFIX, hf://OWNER/NAME or file:///DIR")
	case scheme == "file":
		if !path.IsAbs(rest) || (filepath.Clean(rest) != strings.TrimSuffix(rest, "/") && rest != "/") {
			return fail("is not a clean absolute path", "use file:///DIR")
		}
		return URI{Dir: filepath.Clean(rest)}, nil
	case scheme == chunk.SchemeHub:
		repo, prefix, ok := hf.Split(rest)
		if !ok || len(prefix) > chunk.MaxKeyBytes {
			return fail("is not a Hugging Face repository", "use hf://[datasets/]OWNER/NAME[@REVISION][/PATH]")
		}
		return URI{Bucket: repo, Prefix: prefix}, nil
	case !IsObjectStoreURI(s):
		return fail("has an unknown scheme", "use s3://, gs://, az://, hf:// or file://")
	}
	bucket, prefix, _ := strings.Cut(rest, "/")
	switch {
	case bucket == "":
		return fail("has no bucket name", "use "+scheme+"://BUCKET/PREFIX")
	case len(bucket) > chunk.MaxBucketBytes || strings.ContainsAny(bucket, " ?#@\\"):
		return fail("has an invalid bucket name", "use "+scheme+"://BUCKET/PREFIX")
	case len(prefix) > chunk.MaxKeyBytes:
		return fail(fmt.Sprintf("has a prefix of more than %d bytes", chunk.MaxKeyBytes), "")
	}
	u := URI{Bucket: bucket, Prefix: prefix}
	if scheme != chunk.SchemeS3 {
		u.Cloud = scheme
	}
	return u, nil
}

func (u URI) String() string {
	if u.Dir != "" {
		return "file://" + u.Dir
	}
	return u.Scheme() + "://" + u.Bucket + "/" + u.Prefix
}

// Scheme returns the scheme of u, such as "s3".
func (u URI) Scheme() string {
	switch {
	case u.Dir != "":
		return "file"
	case u.IsHub():
		return chunk.SchemeHub
	}
	return cmp.Or(u.Cloud, chunk.SchemeS3)
}

// IsHub reports whether u names a Hugging Face repository. S3 bucket names cannot contain a slash.
func (u URI) IsHub() bool { return strings.Contains(u.Bucket, "/") }

// Traits returns the properties of the kind of origin that u's scheme selects.
func (u URI) Traits() objstore.Traits { return objstore.TraitsOf(u.Scheme()) }
