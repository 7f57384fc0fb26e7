package fuse

import (
	"fmt"
	"net/url"
	"strings"
)

// sourcePrefix identifies Shardwell mounts in the source column of the mount table.
const sourcePrefix = "shardwell#"

// mountSource returns the source column for a mount of uri, which consists of visible ASCII characters.
//
// Tenants choose the URI, and the kernel escapes only some ASCII white space. The kubelet splits the
// mount table at any Unicode white space and rejects the whole table if one line has an extra field.
func mountSource(uri string) string {
	var source strings.Builder
	source.WriteString(sourcePrefix)
	for _, b := range []byte(uri) {
		if b <= ' ' || b > '~' || b == '%' || b == '\\' || b == '"' {
			fmt.Fprintf(&source, "%%%02X", b)
		} else {
			source.WriteByte(b)
		}
	}
	return source.String()
}

// Ours reports whether m is a Shardwell mount.
func (m MountEntry) Ours() bool { return strings.HasPrefix(m.Source, sourcePrefix) }

// URI returns the dataset URI of a Shardwell mount.
func (m MountEntry) URI() string {
	encoded := strings.TrimPrefix(m.Source, sourcePrefix)
	uri, err := url.PathUnescape(encoded)
	if err != nil {
		return encoded
	}
	return uri
}
