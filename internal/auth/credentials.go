package auth

import (
	"fmt"
	"io"
	"log/slog"
	"strings"

	"github.com/shardwell/shardwell/objstore/cloud"
)

// A Tenant is the party for which a mount is made: a Kubernetes namespace or a local user.
type Tenant struct {
	// Name identifies the tenant for resource limits, regardless of which credentials it uses.
	Name string `json:"name,omitempty"`
	// Dir, if set, is the directory that a file:// mount must not leave, even by a symbolic link.
	Dir string `json:"dir,omitempty"`
	// Volume, if set, is the ID of the provisioned volume whose tuning applies to the mount.
	Volume string `json:"volume,omitempty"`
}

const userPrefix = "user/"

// UserName returns the [Tenant.Name] of a local user.
func UserName(uid uint32) string { return fmt.Sprint(userPrefix, uid) }

// IsUser reports whether t is a local user rather than a Kubernetes namespace. A local user controls the path of the
// mount point, so the node must not follow symbolic links in it.
func (t Tenant) IsUser() bool { return strings.HasPrefix(t.Name, userPrefix) }

// Credentials holds a caller's origin credentials: keys, a web identity token, a Hub token or a cloud key.
// Formatting and logging never reveal them.
type Credentials struct {
	AccessKey, SecretKey, SessionToken string

	WebIdentityToken string // for example, a Kubernetes service account token
	RoleARN          string // role to assume with the token
	STSEndpoint      string // defaults to the regional AWS endpoint

	HubToken string    // Hugging Face access token
	CloudKey cloud.Key // for gs:// or az://
}

// Given reports whether any field is set.
func (c Credentials) Given() bool { return c != Credentials{} }

// String returns only the kind of credentials.
func (c Credentials) String() string {
	switch {
	case c.WebIdentityToken != "":
		return "a web identity"
	case c.HubToken != "":
		return "a Hugging Face token"
	case c.Given():
		return "keys"
	}
	return "none"
}

// Format implements [fmt.Formatter] so that no verb prints a secret.
func (c Credentials) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, c.String()) }

// LogValue implements [slog.LogValuer].
func (c Credentials) LogValue() slog.Value { return slog.StringValue(c.String()) }
