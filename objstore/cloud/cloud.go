// Package cloud implements the interfaces of package objstore for Google Cloud Storage and Azure Blob
// Storage.
//
// It checks every response. Packages gcs and azure supply the credentials and the requests, as a [Provider].
// Nothing here retries, limits or hedges a request; package origin wraps a [Store] like any other.
package cloud

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
	"github.com/shardwell/shardwell/objstore/writer"
)

// DefaultGCSEndpoint is the public endpoint of Google Cloud Storage. Azure has one per account.
const DefaultGCSEndpoint = "https://storage.googleapis.com"

// A Key is a JSON document with the credentials of one identity. It may come from a tenant, so a
// [Provider] accepts only kinds that name no file, program or server. Formatting never reveals it.
type Key string

// MaxKeyBytes bounds a [Key]. Access tokens of Google's STS have up to 12 KiB.
const MaxKeyBytes = 16 << 10

// Format prints a placeholder for every verb.
func (Key) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, "REDACTED") }

// LogValue implements [slog.LogValuer] with a placeholder.
func (Key) LogValue() slog.Value { return slog.StringValue("REDACTED") }

// Config says how to reach a service, and as whom.
type Config struct {
	Scheme      string // [chunk.SchemeGCS] or [chunk.SchemeAzure]
	Endpoint    string // a URL; for GCS, "" means [DefaultGCSEndpoint]
	CAFile      string // PEM certificates to trust in addition to the system's
	Proxy       string // a URL or "none"; if empty, the proxy environment variables apply
	RefuseLocal bool   // refuse private, loopback, link-local and cloud metadata addresses

	// MaxIdleConns bounds the connections that are kept for reuse. Zero means [objstore.DefaultMaxRequests].
	MaxIdleConns int

	// With neither of these, the standard credential chain of this process applies.
	Anonymous bool
	Key       Key
}

// accountPath matches the path of an Azure endpoint. Emulators and gateways put the account there.
var accountPath = regexp.MustCompile(`^(/[a-z0-9]{3,24})?$`)

// URL returns the canonical endpoint: lower case, without a default port or trailing slash. A missing
// or malformed endpoint yields [objstore.ErrInvalid].
func (c Config) URL() (*url.URL, error) {
	endpoint := c.Endpoint
	if c.Scheme == chunk.SchemeGCS {
		endpoint = cmp.Or(endpoint, DefaultGCSEndpoint)
	}
	if endpoint == "" {
		return nil, Invalid("az:// needs a storage account: set AZURE_STORAGE_ACCOUNT or --azure-endpoint")
	}
	u, err := httpio.ParseEndpoint(endpoint)
	switch {
	case err != nil:
		return nil, err
	case c.Scheme == chunk.SchemeGCS && u.Path != "":
		return nil, Invalid("endpoint %q: must not have a path", endpoint)
	case !accountPath.MatchString(u.Path):
		return nil, Invalid("endpoint %q: its path can only be the name of the account", endpoint)
	}
	return u, nil
}

// Origin returns the [objstore.Bucket.Origin] of the endpoint. It fails like [Config.URL].
func (c Config) Origin() (string, error) {
	u, err := c.URL()
	if err != nil {
		return "", err
	}
	return c.Scheme + "+" + u.String(), nil
}

// Route returns c without its endpoint and credentials. Equal routes can share a [Transport].
func (c Config) Route() Config {
	return Config{CAFile: c.CAFile, Proxy: c.Proxy, RefuseLocal: c.RefuseLocal}
}

// A Provider is the part of a service that needs no connection. Its methods are safe for concurrent use.
type Provider interface {
	// Name returns the name of the vendor, for messages.
	Name() string
	// Identify describes the credentials in the environment and the files of this process. It runs no
	// program and sends no request. The error matches [objstore.ErrCredentials].
	Identify() (Identity, error)
	// CheckKey returns an [objstore.ErrCredentials] unless a node may use key for a tenant.
	CheckKey(key Key) error
	// Connect returns a client without sending a request. log may be nil. It fails like CheckKey and
	// [Config.URL].
	Connect(cfg Config, t *Transport, log *slog.Logger) (Client, error)
	// Delegate returns a source of keys with the current access token of this process, for an [Identity]
	// without a Key. With such a key, another process can act as this one until the token expires.
	Delegate(t *Transport, log *slog.Logger) func(context.Context) (Key, error)
}

// An Identity describes the credentials that a process is configured with.
type Identity struct {
	// Source says where they come from. It reveals no secret.
	Source string
	// Digest is equal in two processes that have the same key, or the same settings for obtaining tokens.
	// It is empty if nothing is configured, which leaves the identity of the machine.
	Digest string
	// Key is empty if the credentials need a file, a program or a server that only this process may use.
	Key Key
}

// Digest returns a value for [Identity.Digest].
func Digest(parts ...string) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q", parts)))
}

// A Client acts as one identity at one endpoint. Its methods are safe for concurrent use.
type Client interface {
	// Bucket returns a bucket without sending a request, or [objstore.ErrInvalid] for an invalid name.
	Bucket(name string) (Bucket, error)
}

// A Bucket makes the requests about one bucket or container. Its methods are safe for concurrent use.
// Their errors have the classes of package objstore, and name neither the operation nor the key.
type Bucket interface {
	Reader
	Signer
	// Changer returns the bucket's write operations, which send each request through g. keyID is the Cloud KMS key or
	// encryption scope for new objects and their parts. If it is empty, a copy gets the key of its source, and other
	// objects get the bucket's default.
	Changer(g objstore.Gate, keyID string) writer.Changer
}

// A Reader sends one request for each call.
type Reader interface {
	// CheckName returns an error if no object can have the name key. Other methods get only valid ones.
	CheckName(key string) error
	// Download starts a read. The caller checks the response and closes its body.
	Download(ctx context.Context, r Read) (Response, error)
	// Stat returns the current version of key.
	Stat(ctx context.Context, key string) (writer.Object, error)
	// List returns one page of up to req.Limit entries, which is positive.
	List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error)
}

// A Read selects a range of one version or, without a Version, all of the current one.
type Read struct {
	Key          string
	Version      string
	Offset, Size int64
	Known        string // without a Version: the status is 304 if this is the current one
}

// A Response is a response to a [Read] with a status below 400.
type Response struct {
	*http.Response
	Version string // of the content
}

// A Signer delegates reads to a node that lacks the credentials.
type Signer interface {
	// Sign returns a secret URL with which its holder can make a GET or HEAD request for key. version is
	// empty for a HEAD. The error matches [errors.ErrUnsupported] if the identity has no signing key.
	Sign(method, key, version string, ttl time.Duration) (string, error)
	// Signed returns a bucket that reads key with the signature in a URL from Sign. The URL comes from a
	// peer, so nothing else in it has an effect. It fails if the URL is for anything else.
	Signed(signedURL, key string) (Reader, error)
}

// HasDotSegment reports whether key has the path element "." or "..", which a server or proxy could
// resolve if the key were the path of a URL.
func HasDotSegment(key string) bool {
	return strings.Contains("/"+key+"/", "/./") || strings.Contains("/"+key+"/", "/../")
}
