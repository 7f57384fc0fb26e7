package warm

import (
	"bytes"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/varint"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// restartInterval is the distance between entries that store their whole key, as in LevelDB blocks.
const restartInterval = 32

// seenBytes is the size of an entry of objectList.seen, in a map that has just doubled.
const seenBytes = 2 * (len(chunk.ObjectID{}) + 1)

// An objectList is an append-only list of distinct object versions. Prefix compression keeps sorted
// keys at 50 to 60 bytes per object. Concurrent reads are safe.
type objectList struct {
	buckets  []objstore.Bucket
	data     []byte
	restarts []int // offsets in data
	count    int
	bytes    int64 // total size of the objects
	lastKey  string
	seen     map[chunk.ObjectID]struct{} // nil if the source has no duplicates
}

// rejectDuplicates makes add skip objects that the list has, until seal. A single listing does not need it.
func (l *objectList) rejectDuplicates() { l.seen = make(map[chunk.ObjectID]struct{}) }

// add appends o and reports whether it was new.
func (l *objectList) add(o chunk.Object, modTime time.Time, linkTarget string) bool {
	if l.seen != nil {
		id := o.ID()
		if _, ok := l.seen[id]; ok {
			return false
		}
		l.seen[id] = struct{}{}
	}
	bucket := objstore.Bucket{Origin: o.Origin, Name: o.Bucket}
	if !slices.Contains(l.buckets, bucket) {
		l.buckets = append(l.buckets, bucket)
	}
	if l.count%restartInterval == 0 {
		l.restarts = append(l.restarts, len(l.data))
		l.lastKey = ""
	}
	var nanos int64
	if !modTime.IsZero() {
		nanos = modTime.UnixNano()
	}
	l.data = varint.Append(l.data, uint64(slices.Index(l.buckets, bucket)))
	l.data = varint.AppendKey(l.data, l.lastKey, o.Key)
	l.data = varint.AppendText(l.data, o.ETag)
	l.data = varint.AppendSigned(l.data, o.Size)
	l.data = varint.AppendSigned(l.data, nanos)
	if o.Size == objstore.LinkBytes {
		l.data = varint.AppendText(l.data, linkTarget)
	}
	l.count++
	l.bytes += min(o.Size, math.MaxInt64-l.bytes)
	l.lastKey = o.Key
	return true
}

// seal frees the duplicate index.
func (l *objectList) seal() { l.seen = nil }

func (l *objectList) len() int { return l.count }

// equal reports whether both lists have the same entries in the same order. other may be nil.
func (l *objectList) equal(other *objectList) bool {
	return other != nil && slices.Equal(l.buckets, other.buckets) && bytes.Equal(l.data, other.data)
}

// memoryBytes returns the size of the entries and of the duplicate index. l may be nil.
func (l *objectList) memoryBytes() int64 {
	if l == nil {
		return 0
	}
	return int64(len(l.data) + len(l.seen)*seenBytes)
}

func (l *objectList) at(i int) chunk.Object {
	c := cursor{buckets: l.buckets, data: varint.NewDecoder(l.data[l.restarts[i/restartInterval]:])}
	for range i%restartInterval + 1 {
		c.next()
	}
	return c.bucket.Object(c.info)
}

func (l *objectList) all() iter.Seq2[int, chunk.Object] {
	return func(yield func(int, chunk.Object) bool) {
		c := cursor{buckets: l.buckets, data: varint.NewDecoder(l.data)}
		for i := range l.count {
			c.next()
			if !yield(i, c.bucket.Object(c.info)) {
				return
			}
		}
	}
}

// infos yields the metadata of the objects in one bucket.
func (l *objectList) infos(bucket objstore.Bucket) iter.Seq[objstore.Info] {
	return func(yield func(objstore.Info) bool) {
		c := cursor{buckets: l.buckets, data: varint.NewDecoder(l.data)}
		for range l.count {
			c.next()
			if c.bucket == bucket && !yield(c.info) {
				return
			}
		}
	}
}

// A cursor decodes consecutive entries of an objectList.
type cursor struct {
	buckets []objstore.Bucket
	data    varint.Decoder
	bucket  objstore.Bucket
	info    objstore.Info
}

func (c *cursor) next() {
	d := &c.data
	c.bucket = c.buckets[d.Number()]
	c.info = objstore.Info{Key: d.Key(c.info.Key), ETag: string(d.Text(math.MaxInt)), Size: d.Signed()}
	if nanos := d.Signed(); nanos != 0 {
		c.info.ModTime = time.Unix(0, nanos)
	}
	if c.info.Size == objstore.LinkBytes {
		c.info.LinkTarget = string(d.Text(objstore.MaxTargetBytes))
	}
}
