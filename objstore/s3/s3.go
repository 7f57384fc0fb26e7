// Package s3 implements [objstore.Store] for Amazon S3 and compatible servers.
//
// A [Store] checks the status, range, length and version of every response, and discovers the region and addressing
// style of its bucket. It resends a request only with a correction, such as another region. It leaves transient
// failures to [objstore.Retry]. The AWS SDK resolves credentials and settings.
//
// [minio.Core] makes and parses GET, HEAD, PUT, copy, delete and multipart requests. This package has its own code
// where minio-go cannot meet a guarantee. Each test named below demonstrates one limitation of minio-go, and will fail
// when a new release removes that limitation.
//
//   - Listings are made and parsed here. minio-go cannot cancel the request for a page
//     (TestMinioCannotCancelListing). It mistakes an error or a truncated listing for a complete listing, and
//     rejects the pages of some servers (TestMinioMisreadsListings). It cannot resume a listing of versions from a
//     page token (TestMinioDoesNotPageVersions).
//   - Errors are classified from the raw response. minio-go invents error codes and drops Retry-After
//     (TestMinioLosesErrorDetails), and sleeps before it returns (TestMinioSleepsAfterLastAttempt).
//   - Responses are checked before minio-go parses them. It reads without a limit
//     (TestMinioReadsWithoutLimit), reports a failed copy as a success (TestMinioAcceptsFailedCopy),
//     and rejects harmless headers and statuses (TestMinioRejectsUsableResponses).
//   - A request is amended and signed again if minio-go cannot express it: a new AWS region or a
//     dual-stack host, an unusual key, the condition of a write, or a write to a requester-pays bucket
//     (TestMinioCannotExpressRequests).
//
// minio-go has no method that sends a URL presigned by another node. Such requests are also made
// here, and the URLs are built with its signer so that they have the same host and query.
package s3

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7/pkg/s3utils"
	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// Values for [Config.Addressing].
const (
	AddressAuto    = "auto"    // detect from the endpoint and its responses
	AddressPath    = "path"    // https://ENDPOINT/BUCKET/KEY
	AddressVirtual = "virtual" // https://BUCKET.ENDPOINT/KEY
)

// Config configures a [Store]. Only Bucket is required.
type Config struct {
	// Endpoint is a URL without a path, such as "https://minio.example.com:9000". Empty means AWS.
	Endpoint string
	// Region is the signing region. If empty, it is detected from the endpoint, the EC2 instance and the responses.
	Region string
	// Bucket is the name of the bucket.
	Bucket string
	// Addressing selects the URL style. Empty means [AddressAuto].
	Addressing string
	// CAFile names PEM certificates to trust in addition to the system's.
	CAFile string
	// Proxy is the URL of an HTTP proxy, or "none". If empty, the proxy environment variables
	// apply.
	Proxy string
	// Credentials sign the requests.
	Credentials Credentials
	// RefuseLocal refuses connections to private, loopback, link-local and cloud metadata addresses.
	RefuseLocal bool
	// RequesterPays accepts the charges of a requester-pays bucket.
	RequesterPays bool
	// StallTimeout aborts a response that makes no progress for this long. Zero means 12 s.
	StallTimeout time.Duration
	// MaxIdleConns bounds the connections that are kept for reuse. Zero means [objstore.DefaultMaxRequests].
	MaxIdleConns int
	// TrustETags identifies object versions by ETag alone, instead of by ETag and modification time. It is always on
	// for the large cloud providers.
	TrustETags bool
	// Dialer, if not nil, replaces the network, as in a simulation. It must be comparable.
	Dialer httpio.Dialer
	// Logger may be nil.
	Logger *slog.Logger
}

const defaultRegion = "us-east-1"

// A Store reads one S3 bucket. It is safe for concurrent use.
type Store struct {
	cfg       Config
	base      *url.URL // endpoint; nil for AWS
	cloud     bool     // the endpoint is in trustedETagHosts
	transport *httpio.Transport
	creds     *keyCache
	log       *slog.Logger

	homeRegion func() string // see newHomeRegion
	homed      sync.Once     // applies it to route

	route          atomic.Pointer[route]
	v1             atomic.Bool               // the server lacks ListObjectsV2
	isMinIO        atomic.Bool               // the server has said so
	skipIfMatch    atomic.Bool               // the server fails If-Match even for the current ETag
	inexact        atomic.Bool               // the server reports one version with slightly different validators
	checksums      atomic.Int32              // a checksumSupport
	headNeededGet  atomic.Bool               // the latest HEAD did not authorize a read; see Authorizing
	unencrypted    atomic.Bool               // the server has not confirmed an encryption
	hidAbsence     atomic.Bool               // the server has denied access to an absent key
	absenceChecks  *rate.Limiter             // see absenceCheckInterval
	needsMD5       atomic.Bool               // the server has refused content without Content-MD5
	tagsHidden     atomic.Bool               // the credentials may not read tags
	rangesWork     atomic.Bool               // the server has honored a Range header
	rangeIgnoredAt atomic.Pointer[time.Time] // when it first ignored one
}

var (
	_ objstore.Store         = (*Store)(nil)
	_ objstore.VersionLister = (*Store)(nil)
	_ objstore.Presigner     = (*Store)(nil)
)

// New returns a store for cfg.Bucket without sending a request. Errors are [objstore.ErrInvalid].
func New(cfg Config) (*Store, error) {
	cfg, base, err := cfg.complete()
	if err != nil {
		return nil, err
	}
	tr, err := newTransport(cfg)
	if err != nil {
		return nil, err
	}
	s := &Store{cfg: cfg, base: base, transport: tr, log: cfg.Logger}
	s.creds = newKeyCache(cfg)
	s.homeRegion = newHomeRegion(cfg)
	s.cloud = base == nil || trustedETagHosts.MatchString(base.Hostname())
	s.cfg.TrustETags = cfg.TrustETags || s.cloud
	return s.start()
}

// Bucket returns a store for another bucket that shares the connections and credentials of s. An
// invalid or unsupported name yields [objstore.ErrInvalid].
func (s *Store) Bucket(name string) (*Store, error) {
	o := &Store{cfg: s.cfg, base: s.base, cloud: s.cloud, transport: s.transport, creds: s.creds, log: s.log}
	o.cfg.Bucket = name
	o.homeRegion = s.homeRegion
	if err := checkBucket(name); err != nil {
		return nil, err
	}
	return o.start()
}

// Unsigned returns a store for the same bucket that shares the connections of s but has no
// credentials. It fails only if no client can be built for the endpoint and region of s.
func (s *Store) Unsigned() (*Store, error) {
	o := &Store{
		cfg:       s.cfg,
		base:      s.base,
		cloud:     s.cloud,
		transport: s.transport,
		creds:     newKeyCache(Config{Credentials: Credentials{Source: SourceAnonymous}}),
		log:       s.log,
	}
	o.homeRegion = s.homeRegion
	return o.start()
}

// ShareConnections makes s use the connections of other, which must have the same CAFile, Proxy,
// RefuseLocal and StallTimeout. It must be called before s is used.
func (s *Store) ShareConnections(other *Store) { s.transport = other.transport }

// SetMeter charges the memory of responses to m. It must be called before s is used, and after
// [Store.ShareConnections].
func (s *Store) SetMeter(m httpio.Meter) { s.transport = s.transport.WithMeter(m) }

// Close closes idle connections. Requests in flight continue.
func (s *Store) Close() { s.transport.CloseIdleConnections() }

// Origin returns the canonical endpoint URL: lower case, without a default port or trailing slash.
// A malformed endpoint yields [objstore.ErrInvalid].
func (cfg Config) Origin() (string, error) {
	if cfg.Endpoint == "" {
		return "https://s3.amazonaws.com", nil
	}
	base, err := parseEndpoint(cfg.Endpoint)
	if err != nil {
		return "", err
	}
	return base.Scheme + "://" + base.Host, nil
}

// complete validates cfg and applies defaults.
func (cfg Config) complete() (Config, *url.URL, error) {
	if err := cmp.Or(checkBucket(cfg.Bucket), cfg.Credentials.validate()); err != nil {
		return cfg, nil, err
	}
	switch cfg.Addressing {
	case "":
		cfg.Addressing = AddressAuto
	case AddressAuto, AddressPath, AddressVirtual:
	default:
		return cfg, nil, invalid("addressing %q: must be auto, path or virtual", cfg.Addressing)
	}
	if cfg.StallTimeout <= 0 {
		cfg.StallTimeout = httpio.DefaultStallTimeout
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Endpoint == "" {
		return cfg, nil, nil
	}
	base, err := parseEndpoint(cfg.Endpoint)
	return cfg, base, err
}

// parseEndpoint validates and canonicalizes an endpoint URL.
func parseEndpoint(endpoint string) (*url.URL, error) {
	u, err := httpio.ParseEndpoint(endpoint)
	if err == nil && u.Path != "" {
		return nil, invalid("endpoint %q: must not have a path", endpoint)
	}
	return u, err
}

// checkBucket rejects invalid and unsupported bucket names.
func checkBucket(name string) error {
	if err := s3utils.CheckValidBucketName(name); err != nil {
		return invalid("bucket %q: %v", name, err)
	}
	if strings.HasSuffix(name, "--x-s3") {
		return invalid("bucket %q: directory buckets (S3 Express) are not supported", name)
	}
	return nil
}

// invalid returns a formatted [objstore.ErrInvalid].
func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %w", objstore.ErrInvalid, fmt.Errorf(format, args...))
}

// SameConnection reports whether cfg and other have the same options, ignoring the endpoint,
// bucket, credentials, dialer and logger.
func (cfg Config) SameConnection(other Config) bool {
	cfg.Endpoint = other.Endpoint
	cfg.Bucket = other.Bucket
	cfg.Credentials = other.Credentials
	cfg.Logger = other.Logger
	cfg.Dialer = other.Dialer
	return cfg == other
}
