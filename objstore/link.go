package objstore

import (
	"path"
	"regexp"
	"strings"
)

// A symbolic link is stored as an object of LinkBytes bytes with a mark outside its content, so no regular file can
// imitate it. The mark is metadata in an object store, and a permission bit in a directory. Listings do not include the
// mark, so only objects of this exact size need a Head. See docs/reference/link-format.md.
const (
	// LinkBytes is the size of every object that stores a symbolic link, so a listing shows which objects may be links.
	// The size is prime because ordinary files of equal size tend to have round sizes. It is below [MaxMarkerBytes], so
	// [CopyOrder] copies a link after older files.
	LinkBytes = 6007
	// MaxTargetBytes is the maximum length of a link target, as on XFS. Encoded in Base64, such a target still leaves
	// room for other fields in the 2 KB of user metadata that S3 allows.
	MaxTargetBytes = 1023
)

// IsLink reports whether an object of the given size can be a link to target.
func IsLink(size int64, target string) bool {
	return size == LinkBytes && target != "" && len(target) <= MaxTargetBytes && !strings.Contains(target, "\x00")
}

// LinkContent returns the content of a link: its target, which must satisfy [IsLink], padded with NUL bytes.
func LinkContent(target string) *strings.Reader {
	return strings.NewReader(target + strings.Repeat("\x00", LinkBytes-len(target)))
}

// The paths of a file's content in a Hugging Face cache.
var (
	hubBlob       = regexp.MustCompile(`^blobs/([0-9a-f]{40}|[0-9a-f]{64})$`) // in a repository
	hubSharedBlob = regexp.MustCompile(`^blobs/[0-9a-f]{2}/[0-9a-f]{64}$`)    // beside the repositories, for Xet
)

// LinkDestination returns the path to which the link called name points, or false if a stranger's link with this target
// is not safe to follow. Both paths are relative to one root, such as that of a mount, which is itself "".
//
// A relative target without ".." is safe, because it stays in the link's directory. The links of a Hugging Face cache
// are the only others. They stay below the root as well. If a container sees just a subdirectory, they can leave that,
// but only for a name that is a hash.
func LinkDestination(name, target string) (string, bool) {
	pointsDown := !strings.HasPrefix(target, "/") && !strings.Contains("/"+target+"/", "/../")
	if target == "" || (!pointsDown && !isHubLink(name, target)) {
		return "", false
	}
	return path.Join("/", path.Dir(name), target)[1:], true
}

// isHubLink reports whether a link leads from below REPO/snapshots/REV/ to REPO/blobs/HASH, or from there to a shared
// blob. Every ".." must come first, because after a link, it would lead to the parent of that link's target.
func isHubLink(name, target string) bool {
	levels := 0
	for strings.HasPrefix(target, "../") {
		target = target[len("../"):]
		levels++
	}
	parts := strings.Split(name, "/")
	dirs := parts[:len(parts)-1]
	if levels < 2 || levels > len(dirs) {
		return false
	}
	left := dirs[len(dirs)-levels:] // the directories that the target leaves, outermost first
	if hubSharedBlob.MatchString(target) {
		return levels == 2 && hubBlob.MatchString(left[1]+"/"+path.Base(name))
	}
	return left[0] == "snapshots" && hubBlob.MatchString(target)
}

// LinkDestinationURI is like [LinkDestination] for the URI of a link. The root is its bucket or file system.
func LinkDestinationURI(uri, target string) (string, bool) {
	root := RootURI(uri)
	destination, ok := LinkDestination(strings.TrimPrefix(uri, root), target)
	return root + destination, ok
}

// RootURI returns the URI of the bucket or file system that contains uri, with a final slash.
func RootURI(uri string) string {
	scheme, rest, _ := strings.Cut(uri, "://")
	bucket, _, _ := strings.Cut(rest, "/")
	return scheme + "://" + bucket + "/"
}
