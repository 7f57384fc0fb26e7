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

// Contains reports whether o is a subset of d.
func (d Dataset) Contains(o Dataset) bool {
	return strings.HasPrefix(o.Prefix, d.Prefix) && o.Bucket == d.Bucket && o.Origin == d.Origin
}

// IsDir reports whether the prefix is empty or ends in a slash.
func (d Dataset) IsDir() bool { return d.Prefix == "" || strings.HasSuffix(d.Prefix, "/") }
