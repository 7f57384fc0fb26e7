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

// Anonymous is the identity of those who ask without credentials, where the node has some.
const Anonymous Identity = "anonymous"

// MaxIdentityBytes bounds an [Identity].
const MaxIdentityBytes = 64

// Valid reports whether an identity is one that can travel: short, and of letters,
// digits and hyphens.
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

// MaxGrantBytes bounds a [Grant].
const MaxPresignedURLBytes = 8192

// Grant is a presigned URL: with it a node that lacks the credentials of an identity may
// put one question to the origin on its behalf, for a short time. It is a secret. Only
// [Grant.Secret] shows it: whatever prints or logs a Grant prints a placeholder.
type PresignedURL struct{ url string }

// NewGrant returns the grant that a presigned URL is; "" is none.
func NewPresignedURL(url string) PresignedURL { return PresignedURL{url} }

// Secret returns the URL, "" for none.
func (g PresignedURL) Secret() string { return g.url }

// String says whether there is one.
func (g PresignedURL) String() string {
	if g.url == "" {
		return "no grant"
	}
	return "a grant"
}

// Format prints what String does, whatever the verb.
func (g PresignedURL) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, g.String()) }

// LogValue makes slog print what String does.
func (g PresignedURL) LogValue() slog.Value { return slog.StringValue(g.String()) }

// An Access identifies the requester of an origin request.
type Access struct {
	Identity Identity
	// Presigned lets a node that lacks the credentials of Identity make the request.
	Presigned PresignedURL
}
