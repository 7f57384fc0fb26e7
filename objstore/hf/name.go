package hf

import (
	"io/fs"
	"net/url"
	"regexp"
	"strings"
	"unicode"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// defaultType is the type of a repository whose name has none.
const defaultType = "models"

// commitHashBytes is the length of a full commit hash.
const commitHashBytes = 40

var (
	typePrefix = regexp.MustCompile(`^(models|datasets|spaces|kernels)/`)
	// bucketPrefix matches the Hub's storage buckets, which are mutable and have another API.
	bucketPrefix = regexp.MustCompile(`^buckets/`)
	// repoID matches OWNER/NAME and a revision. The refs of pull requests and conversions are the only
	// revisions in which a slash need not be escaped.
	repoID    = regexp.MustCompile(`^(\w[\w.-]*/\w[\w.-]*)(?:@(refs/pr/\d+|refs/convert/[\w.-]+|[^/]+))?(?:/|$)`)
	ownerName = regexp.MustCompile(`^\w[\w.-]*$`)
)

// Split splits the part of a URI after "hf://" into a bucket name and a key. It accepts the syntax of
// the Hub's client, [TYPE/]OWNER/NAME[@REVISION][/KEY], which is described at
// https://huggingface.co/docs/huggingface_hub/package_reference/hf_uris.
//
// The bucket name is canonical: it omits the type "models", and its revision is percent-encoded.
func Split(name string) (bucket, key string, ok bool) {
	kind, rest := cutType(name)
	m := repoID.FindStringSubmatch(rest)
	if m == nil || strings.Contains(m[1], "..") || typePrefix.MatchString(rest) || bucketPrefix.MatchString(rest) {
		return "", "", false
	}
	bucket = strings.TrimPrefix(kind+"/"+m[1], defaultType+"/")
	if len(bucket)+commitHashBytes >= chunk.MaxBucketBytes {
		return "", "", false
	}
	if m[2] != "" {
		revision := unescape(m[2])
		if !validRevision(revision) {
			return "", "", false
		}
		bucket += "@" + url.PathEscape(revision)
	}
	if len(bucket) > chunk.MaxBucketBytes {
		return "", "", false
	}
	return bucket, rest[len(m[0]):], true
}

// cutType returns the type of the repository that name starts with, and the rest of name.
func cutType(name string) (kind, rest string) {
	m := typePrefix.FindStringSubmatch(name)
	if m == nil {
		return defaultType, name
	}
	return m[1], name[len(m[0]):]
}

// unescape decodes a revision. Like the Hub's client, it keeps a percent sign that starts no escape.
func unescape(revision string) string {
	decoded, err := url.PathUnescape(revision)
	if err != nil {
		return revision
	}
	return decoded
}

// validRevision refuses names that Git does not allow and that could leave a directory or a URL path.
func validRevision(name string) bool {
	return fs.ValidPath(name) && name != "." && !strings.Contains(name, "..") &&
		!strings.ContainsFunc(name, unicode.IsControl)
}

// Repository returns "TYPE/OWNER/NAME" for a bucket name, with a type even for a model.
func Repository(bucket string) string {
	kind, rest := cutType(bucket)
	id, _, _ := strings.Cut(rest, "@")
	return kind + "/" + id
}

// Group parses a name that selects several repositories: "OWNER", "TYPE/OWNER" or "TYPE", with an optional trailing
// slash. It returns a prefix, such as "models/OWNER/". The name selects a bucket if the bucket's [Repository] has that
// prefix.
func Group(name string) (prefix string, ok bool) {
	kind, rest := cutType(strings.TrimSuffix(name, "/") + "/")
	if rest == "" {
		return kind + "/", true
	}
	if !ownerName.MatchString(strings.TrimSuffix(rest, "/")) {
		return "", false
	}
	return kind + "/" + rest, true
}
