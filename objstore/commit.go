package objstore

import (
	"cmp"
	"context"
	"regexp"
	"strings"
	"time"
)

// At an origin with [Traits.Commits], a bucket's name is REPOSITORY[@REVISION].

// CommitKey is the key of a virtual object whose ETag is the commit hash of the bucket's revision. A Head of this key
// resolves a branch or tag, and the metadata cache shares the result with the whole cluster. The object is empty,
// exists in every repository and is never listed. Git does not allow a real file with this name.
const CommitKey = ".git/HEAD"

// CommitMaxAge is the [Query.MaxAge] for the files of a commit, which never change.
const CommitMaxAge = 365 * 24 * time.Hour

// ResolveCommit returns q.Bucket with its revision resolved to a commit, after checking that the repository is
// readable. A bucket that is not a repository is returned unchanged. Any error comes from the HEAD request, for example
// [ErrNoBucket] or [ErrPermission].
func ResolveCommit(ctx context.Context, m Metadata, q Query) (Bucket, error) {
	b := q.Bucket
	if !b.Traits().Commits {
		return b, nil
	}
	info, _, err := m.Head(ctx, q, CommitKey)
	if err != nil {
		return b, err
	}
	b.Name = AtCommit(b.Name, info.ETag)
	return b, nil
}

// AtCommit returns the bucket name with its revision replaced by commit.
func AtCommit(bucket, commit string) string {
	repo, _, _ := strings.Cut(bucket, "@")
	return repo + "@" + commit
}

// Revision returns the branch, tag or commit in a bucket name, percent-encoded.
func Revision(bucket string) string {
	_, revision, _ := strings.Cut(bucket, "@")
	return cmp.Or(revision, "main")
}

// IsCommit reports whether b is a repository at a commit, whose contents never change.
func IsCommit(b Bucket) bool { return b.Traits().Commits && IsCommitHash(Revision(b.Name)) }

var commitHash = regexp.MustCompile(`^[0-9a-f]{40}$`)

// IsCommitHash reports whether s is a full Git object ID.
func IsCommitHash(s string) bool { return commitHash.MatchString(s) }
