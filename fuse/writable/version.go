package writable

// A version says what the origin has of a file. The zero value is that of a file that has never been stored.
type version struct {
	kind versionKind
	etag string // of versionStored
}

type versionKind uint8

const (
	versionNone    versionKind = iota
	versionStored              // one object has the content
	versionJoined              // the content was stored, but the object has other mounts' bytes too; see appends.go
	versionClaimed             // another mount has claimed the name, and has not stored the file yet
)

// These tags match no object, so a request that is conditional on one fails. They are part of handover.LayoutVersion.
const (
	joinedTag  = "\x01joined"
	claimedTag = "\x01claimed"
)

// versionOf is the inverse of version.tag.
func versionOf(tag string) version {
	switch tag {
	case "":
		return version{}
	case joinedTag:
		return version{kind: versionJoined}
	case claimedTag:
		return version{kind: versionClaimed}
	}
	return version{versionStored, tag}
}

// tag returns the form of v for an [objstore.Info] or a slot.
func (v version) tag() string {
	switch v.kind {
	case versionJoined:
		return joinedTag
	case versionClaimed:
		return claimedTag
	default:
		return v.etag
	}
}

// exists reports whether the origin knows of the file.
func (v version) exists() bool { return v.kind != versionNone }

// isObject reports whether v identifies an object.
func (v version) isObject() bool { return v.kind == versionStored }
