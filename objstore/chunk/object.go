package chunk

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"

	"github.com/shardwell/shardwell/objstore/chunk/varint"
)

// An Object identifies one version of an object. Objects with the same [Object.ID] have the same
// contents.
type Object struct {
	Origin string // canonical URL, such as "https://s3.example.com" or "file:///mnt/data"
	Bucket string // empty for a directory origin
	Key    string // not necessarily UTF-8
	ETag   string // version tag; see [Version]
	Size   int64  // in bytes
}

// Maximum lengths of the fields of an [Object].
const (
	MaxKeyBytes    = 4096
	MaxOriginBytes = 1024
	MaxBucketBytes = 255
	MaxETagBytes   = 512
)

// An ObjectID identifies an [Object] in file names and messages. It is a SHA-256 hash truncated to
// 16 bytes, so a tenant cannot construct the ID of another object.
type ObjectID [16]byte

// String returns id as 32 lowercase hexadecimal digits.
func (id ObjectID) String() string { return hex.EncodeToString(id[:]) }

// ParseObjectID parses the result of [ObjectID.String].
func ParseObjectID(s string) (ObjectID, error) {
	var id ObjectID
	if len(s) != 2*len(id) {
		return id, fmt.Errorf("object id %q: must be %d hexadecimal digits", s, 2*len(id))
	}
	if _, err := hex.Decode(id[:], []byte(s)); err != nil {
		return id, fmt.Errorf("object id %q: %w", s, err)
	}
	return id, nil
}

// ID computes the ID of o.
func (o Object) ID() ObjectID {
	var buf [512]byte
	o.ETag = ContentTag(o.ETag)
	sum := sha256.Sum256(o.AppendBinary(buf[:0]))
	return ObjectID(sum[:16])
}

// URI returns s3://BUCKET/KEY, or ORIGIN/KEY for a directory origin.
func (o Object) URI() string {
	if o.Bucket == "" {
		return o.Origin + "/" + o.Key
	}
	return "s3://" + o.Bucket + "/" + o.Key
}

// objectVersion is the first byte of an encoded Object.
const objectVersion = 1

// AppendBinary appends the canonical encoding of o to b: a version byte, four length-prefixed
// strings and the size. Lengths and the size are unsigned varints.
func (o Object) AppendBinary(b []byte) []byte {
	b = append(b, objectVersion)
	for _, s := range [...]string{o.Origin, o.Bucket, o.Key, o.ETag} {
		b = varint.AppendText(b, s)
	}
	return varint.Append(b, uint64(o.Size))
}

var errObject = errors.New("malformed object identity")

// ParseObject parses the result of [Object.AppendBinary] and rejects any other input.
func ParseObject(b []byte) (Object, error) {
	var o Object
	d := varint.NewDecoder(b)
	if d.Byte() != objectVersion {
		return o, errObject
	}
	o.Origin = string(d.Text(MaxOriginBytes))
	o.Bucket = string(d.Text(MaxBucketBytes))
	o.Key = string(d.Text(MaxKeyBytes))
	o.ETag = string(d.Text(MaxETagBytes))
	o.Size = int64(d.AtMost(MaxObjectBytes))
	if !d.Whole() {
		return Object{}, errObject
	}
	// Reject non-minimal varints.
	if string(o.AppendBinary(nil)) != string(b) {
		return Object{}, errObject
	}
	return o, nil
}
