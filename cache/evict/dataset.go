package evict

import (
	"strings"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A Dataset is the set of objects in a bucket with a common key prefix, which need not end in a
// slash.
type Dataset struct {
	Origin, Bucket, Prefix string
}

// Covers reports whether o belongs to the dataset.
func (d Dataset) Covers(o chunk.Object) bool {
	return strings.HasPrefix(o.Key, d.Prefix) && o.Bucket == d.Bucket && o.Origin == d.Origin
}

// MayCover is like Covers, but treats all commits of a Hugging Face repository as one bucket. This matters because a
// file is cached under the first commit at which it was read, although other commits may contain the same file.
func (d Dataset) MayCover(o chunk.Object) bool {
	return strings.HasPrefix(o.Key, d.Prefix) && o.Origin == d.Origin &&
		chunk.ContentBucket(o.Origin, o.Bucket) == chunk.ContentBucket(d.Origin, d.Bucket)
}

// MayNeed is like MayCover, but also uses files, the set of the dataset's files, to rule out objects. If o is cached
// under a different Hugging Face commit, MayNeed returns true only if files may contain o. False positives are
// possible.
func (d Dataset) MayNeed(o chunk.Object, files FileSet) bool {
	return d.MayCover(o) && (o.Bucket == d.Bucket || files.MayContain(o))
}

// Contains reports whether o is a subset of d.
func (d Dataset) Contains(o Dataset) bool {
	return strings.HasPrefix(o.Prefix, d.Prefix) && o.Bucket == d.Bucket && o.Origin == d.Origin
}

// IsDir reports whether the prefix is empty or ends in a slash.
func (d Dataset) IsDir() bool { return d.Prefix == "" || strings.HasSuffix(d.Prefix, "/") }
