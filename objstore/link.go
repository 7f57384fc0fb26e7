package objstore

import "strings"

// A symbolic link is an object of LinkBytes bytes with a mark that no content can imitate: metadata in an object
// store, and a permission bit in a directory. Listings lack the mark, so the size selects the few objects that need
// a Head. See docs/reference/link-format.md.
const (
	// LinkBytes is the size of every link object. It is a prime, because datasets with files of equal size use round
	// sizes. It is below [MaxMarkerBytes], so a directory copy treats a link as a marker and copies it after older
	// files.
	LinkBytes = 6007
	// MaxTargetBytes is the longest link target, as on XFS. In Base64, it leaves room for other marks in the 2 KB that
	// S3 allows.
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
