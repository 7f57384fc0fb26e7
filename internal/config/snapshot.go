package config

import (
	"fmt"
	"regexp"
	"strings"
)

// A SnapshotRef locates the manifest of a dataset snapshot.
type SnapshotRef struct {
	URI URI    // an object, or a local file in URI.Dir
	ID  string // a prefix of the required manifest ID; empty accepts any
}

var snapshotIDSuffix = regexp.MustCompile(`^(.*)@([0-9a-f]{12,64})$`)

// ParseSnapshot parses s3://BUCKET/KEY, file:///PATH or /PATH, optionally followed by "@" and at least 12 digits of the
// snapshot's ID. It also accepts gs:// and az:// in place of s3://. Errors have type *[Error].
func ParseSnapshot(s string) (ref SnapshotRef, err error) {
	location := s
	if m := snapshotIDSuffix.FindStringSubmatch(s); m != nil {
		location, ref.ID = m[1], m[2]
	}
	if strings.HasPrefix(location, "/") {
		location = "file://" + location
	}
	ref.URI, err = ParseURI(location)
	isObject := IsObjectStoreURI(location) && ref.URI.Prefix != ""
	if err != nil || strings.HasSuffix(location, "/") || (!isObject && ref.URI.Dir == "") {
		return ref, &Error{What: fmt.Sprintf("%q is not a snapshot location", s),
			Do: "use s3://BUCKET/KEY or the absolute path of a file"}
	}
	return ref, nil
}

func (r SnapshotRef) String() string {
	if r.ID == "" {
		return r.URI.String()
	}
	return r.URI.String() + "@" + r.ID
}
