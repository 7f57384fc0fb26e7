package chunk

import (
	"fmt"
	"io"
	"log/slog"
)

// An Identity names the credentials for an origin request. It is not secret and has the same
// meaning on every node. The zero value names no credentials, and origins refuse it.
type Identity string

// NodeIdentity stands for the credentials in the configuration of the node.
const NodeIdentity Identity = "node"

// NoIdentity has no credentials on any node. Reads that use it can return only cached data.
const NoIdentity Identity = "none"

// Anonymous is the identity for unsigned requests. It uses no credentials, even if the node has some.
const Anonymous Identity = "anonymous"

// MaxIdentityBytes is the maximum length of an [Identity].
const MaxIdentityBytes = 64

// Valid reports whether i can be sent to a peer: it must have at most [MaxIdentityBytes] ASCII
// letters, digits and hyphens.
func (i Identity) Valid() bool {
	if len(i) > MaxIdentityBytes {
		return false
	}
	for _, c := range []byte(i) {
		if (c < '0' || c > '9') && (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && c != '-' {
			return false
		}
	}
	return true
}

// MaxPresignedURLBytes is the maximum length of a [PresignedURL].
const MaxPresignedURLBytes = 8192

// A PresignedURL lets a node make one kind of origin request on behalf of an identity, without having that identity's
// credentials. The URL is a secret, so formatting and logging print a placeholder.
type PresignedURL struct{ url string }

// NewPresignedURL wraps url. An empty url yields the zero value.
func NewPresignedURL(url string) PresignedURL { return PresignedURL{url} }

// Secret returns the URL, which is empty for the zero value.
func (g PresignedURL) Secret() string { return g.url }

// String returns a placeholder.
func (g PresignedURL) String() string {
	if g.url == "" {
		return "none"
	}
	return "REDACTED"
}

// Format prints the placeholder for every verb.
func (g PresignedURL) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, g.String()) }

// LogValue implements [slog.LogValuer] with the placeholder.
func (g PresignedURL) LogValue() slog.Value { return slog.StringValue(g.String()) }

// An Access identifies the requester of an origin request.
type Access struct {
	Identity Identity
	// Presigned lets a node that lacks the credentials of Identity make the request.
	Presigned PresignedURL
}
