package chunk

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/base/varint"
)

// An Object names one version of an object at an origin. Objects with the same [Object.ID] have the
// same content.
type Object struct {
	Origin string // as in objstore.Bucket, such as "https://s3.example.com" or "file:///mnt/data"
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

// An ObjectID identifies an [Object] in file names and peer requests. It is the first 16 bytes of
// the SHA-256 of the object's encoding, without any S3 version ID or Hub commit.
type ObjectID [16]byte

// String returns id as 32 lower-case hexadecimal digits.
func (id ObjectID) String() string { return hex.EncodeToString(id[:]) }

// ParseObjectID parses the result of [ObjectID.String]. It rejects any text that is not the right
// number of hexadecimal digits.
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

// ID computes the identifier of o. Callers on hot paths should keep the result.
func (o Object) ID() ObjectID {
	var buf [512]byte
	o.Bucket = ContentBucket(o.Origin, o.Bucket)
	o.ETag = ContentTag(o.ETag)
	sum := sha256.Sum256(o.AppendBinary(buf[:0]))
	return ObjectID(sum[:16])
}

// URI returns the URI of o, such as s3://BUCKET/KEY or file:///DIR/KEY.
func (o Object) URI() string {
	if o.Bucket == "" {
		return o.Origin + "/" + o.Key
	}
	return Scheme(o.Origin) + "://" + o.Bucket + "/" + o.Key
}

// The URI schemes of object stores. For S3, [Object.Origin] is the endpoint URL. For the others, it is the scheme, a
// plus sign and the endpoint URL, because one server can offer several protocols.
const (
	SchemeS3    = "s3"
	SchemeGCS   = "gs"
	SchemeAzure = "az"
)

// SchemeHub is the URI scheme of [HubOrigin].
const SchemeHub = "hf"

// CloudSchemes lists the object stores other than S3. Callers must not modify it.
var CloudSchemes = []string{SchemeGCS, SchemeAzure}

// Scheme returns the URI scheme for an [Object.Origin], such as "s3" or "file".
func Scheme(origin string) string {
	switch {
	case IsHubOrigin(origin):
		return SchemeHub
	case strings.HasPrefix(origin, "file:"):
		return "file"
	}
	scheme, _, found := strings.Cut(origin, "+")
	if found && slices.Contains(CloudSchemes, scheme) {
		return scheme
	}
	return SchemeS3
}

// objectVersion is the first byte of the encoding.
const objectVersion = 1

// AppendBinary appends the canonical encoding of o to b: a version byte, the four strings with
// uvarint length prefixes, and the size as a uvarint.
func (o Object) AppendBinary(b []byte) []byte {
	b = append(b, objectVersion)
	for _, s := range [...]string{o.Origin, o.Bucket, o.Key, o.ETag} {
		b = varint.AppendText(b, s)
	}
	return varint.Append(b, uint64(o.Size))
}

var errObject = errors.New("malformed object identity")

// ParseObject is the inverse of [Object.AppendBinary]. It rejects non-canonical encodings and
// trailing bytes.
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
	// Reject overlong varints.
	if string(o.AppendBinary(nil)) != string(b) {
		return Object{}, errObject
	}
	return o, nil
}

// HubOrigin is the Origin of Hugging Face objects. It names no endpoint, because a commit has the
// same content on every mirror.
const HubOrigin = "huggingface"

// IsHubOrigin reports whether origin is [HubOrigin], with or without a suffix that starts with "#".
func IsHubOrigin(origin string) bool {
	scope, ok := strings.CutPrefix(origin, HubOrigin)
	return ok && (scope == "" || scope[0] == '#')
}

// ContentBucket returns the part of a bucket name that is hashed into an [ObjectID]. This is the whole name, except for
// a Hugging Face bucket, whose revision is removed. A Hub file's ETag is a content hash, so commits can then share the
// cached data of unchanged files. Different repositories never share data, because they have different permissions and
// one could forge another's hashes.
func ContentBucket(origin, bucket string) string {
	if !IsHubOrigin(origin) {
		return bucket
	}
	repository, _, _ := strings.Cut(bucket, "@")
	return repository
}
