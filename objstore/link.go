package objstore

import "strings"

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
