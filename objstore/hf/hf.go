// Package hf implements [objstore.Store] for repositories on the Hugging Face Hub.
//
// A bucket is one revision of a repository, named "OWNER/NAME@REVISION" for a model and
// "datasets/OWNER/NAME@REVISION" for a dataset. Files can be read only at a full commit hash, which
// never changes; [Resolve] maps a branch or tag to one. A file's ETag is its LFS SHA-256, or its Git
// blob ID if it is not stored in LFS.
//
// The protocol is described at https://huggingface.co/docs/hub/api.
package hf

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// CommitKey names an empty, unlisted object in every bucket. Its ETag is the commit hash of the
// bucket's revision. This lets the metadata cache share one resolution across the cluster. Git does
// not allow a file with this name.
const CommitKey = ".git/HEAD"

// DefaultEndpoint is the URL of the public Hub.
const DefaultEndpoint = "https://huggingface.co"

const (
	maxCachedPages = 128  // of up to 1000 entries, about 200 KiB each
	maxCachedURLs  = 1024 // signed download URLs, about 2 KiB each
)

// Config configures a [Client].
type Config struct {
	Endpoint string // URL of the Hub or a mirror; "" means https://huggingface.co
	Token    string // secret access token; "" for anonymous access
	CAFile   string // PEM certificates to trust in addition to the system's
	Proxy    string // URL or "none"; if empty, the proxy environment variables apply
}

// ConfigFromEnv reads HF_ENDPOINT, and the token from HF_TOKEN or the file that "hf auth login"
// writes.
func ConfigFromEnv() Config {
	token := os.Getenv("HF_TOKEN")
	if token == "" {
		cacheDir, _ := os.UserCacheDir()
		home := cmp.Or(os.Getenv("HF_HOME"), filepath.Join("/", cacheDir, "huggingface"))
		saved, _ := os.ReadFile(cmp.Or(os.Getenv("HF_TOKEN_PATH"), filepath.Join(home, "token"))) // optional
		token = string(saved)
	}
	return Config{Endpoint: os.Getenv("HF_ENDPOINT"), Token: strings.TrimSpace(token)}
}

// A Client reads repositories from one Hub. It is safe for concurrent use.
type Client struct {
	base      *url.URL
	token     string
	transport *httpio.Transport
	pages     *lru.Cache[string, *pageSlot] // by URL
	downloads *lru.Cache[string, *url.URL]  // redirect targets by file URL and ETag
}

// New returns a client without sending a request. Errors are [objstore.ErrInvalid].
func New(cfg Config) (*Client, error) {
	base, err := url.Parse(strings.TrimRight(cmp.Or(cfg.Endpoint, DefaultEndpoint), "/"))
	if err != nil || base.Scheme != "https" && base.Scheme != "http" || base.Host == "" || base.User != nil ||
		base.RawQuery != "" {
		return nil, fmt.Errorf("%w: HF_ENDPOINT must be a URL such as %s", objstore.ErrInvalid, DefaultEndpoint)
	}
	c := &Client{base: base, token: cfg.Token}
	c.transport, err = httpio.NewTransport(
		httpio.Config{CAFile: cfg.CAFile, Proxy: cfg.Proxy, StallTimeout: httpio.DefaultStallTimeout})
	if err != nil {
		return nil, err
	}
	c.pages, _ = lru.New[string, *pageSlot](maxCachedPages) // the sizes are positive
	c.downloads, _ = lru.New[string, *url.URL](maxCachedURLs)
	return c, nil
}

// Close closes idle connections. Requests in flight continue.
func (c *Client) Close() { c.transport.CloseIdleConnections() }

var (
	bucketName = regexp.MustCompile(`^((?:datasets/)?\w[\w.-]*/\w[\w.-]*)(?:@(\w[\w.+%-]*))?(?:/|$)`)
	commitHash = regexp.MustCompile(`^[0-9a-f]{40}$`)
)

// Split splits the part of a URI after "hf://" into a bucket name and a key. The revision is
// optional and defaults to "main"; a slash in it is written as %2F.
func Split(name string) (bucket, key string, ok bool) {
	m := bucketName.FindStringSubmatch(name)
	if m == nil || len(m[1])+max(len(m[2]), 40) >= chunk.MaxBucketBytes || strings.Contains(m[0], "..") ||
		strings.HasPrefix(name, "datasets/") && strings.Count(m[1], "/") != 2 {
		return "", "", false
	}
	return strings.TrimSuffix(m[0], "/"), name[len(m[0]):], true
}

// AtCommit returns the bucket name with its revision replaced by commit.
func AtCommit(bucket, commit string) string {
	repo, _, _ := strings.Cut(bucket, "@")
	return repo + "@" + commit
}

// Revision returns the branch, tag or commit in a bucket name.
func Revision(bucket string) string {
	_, revision, _ := strings.Cut(bucket, "@")
	return cmp.Or(revision, "main")
}

// IsCommit reports whether b is a Hub bucket at a commit, whose contents never change.
func IsCommit(b objstore.Bucket) bool { return b.IsHub() && commitHash.MatchString(Revision(b.Name)) }

// Resolve returns q.Bucket with its revision resolved to a commit, after checking that the repository
// is readable. It returns the buckets of other origins unchanged. It returns the error of the HEAD
// request, such as [objstore.ErrNoBucket] or [objstore.ErrPermission].
func Resolve(ctx context.Context, m objstore.Metadata, q objstore.Query) (objstore.Bucket, error) {
	b := q.Bucket
	if !b.IsHub() {
		return b, nil
	}
	info, _, err := m.Head(ctx, q, CommitKey)
	if err != nil {
		return b, err
	}
	b.Name = AtCommit(b.Name, info.ETag)
	return b, nil
}

// A Store reads one revision of a repository. It is safe for concurrent use.
type Store struct {
	client         *Client
	repo, revision string
}

// Store returns the store for a bucket name without sending a request. A malformed name yields
// [objstore.ErrInvalid].
func (c *Client) Store(bucket string) (*Store, error) {
	if name, _, ok := Split(bucket); !ok || name != bucket {
		return nil, fmt.Errorf("%w: repository name %q", objstore.ErrInvalid, bucket)
	}
	repo, _, _ := strings.Cut(bucket, "@")
	return &Store{c, repo, Revision(bucket)}, nil
}

func (s *Store) apiURL(endpoint string) string {
	if strings.HasPrefix(s.repo, "datasets/") {
		return fmt.Sprintf("%s/api/%s/%s", s.client.base, s.repo, endpoint)
	}
	return fmt.Sprintf("%s/api/models/%s/%s", s.client.base, s.repo, endpoint)
}

// fail adds the operation and the object to a non-nil error.
func (s *Store) fail(op, key string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s hf://%s@%s/%s: %w", op, s.repo, s.revision, key, err)
}

// ready fails if ctx is done or the revision could change between requests.
func (s *Store) ready(ctx context.Context) error {
	if !commitHash.MatchString(s.revision) {
		return fmt.Errorf("%w: the revision must be a full commit hash", objstore.ErrInvalid)
	}
	return ctx.Err()
}

// resolve returns the commit hash of the revision.
func (s *Store) resolve(ctx context.Context) (string, error) {
	var info struct {
		SHA   string
		Gated any // false, "auto" or "manual"
	}
	if _, err := s.client.getJSON(ctx, s.apiURL("revision/"+s.revision+"?expand=sha&expand=gated"), &info); err != nil {
		return "", err
	}
	if !commitHash.MatchString(info.SHA) {
		return "", errNotHub
	}
	if gated, _ := info.Gated.(string); gated != "" || info.Gated == true {
		// The metadata of a gated repository is public, so check access now rather than on read.
		res, err := s.client.get(ctx, s.apiURL("auth-check"), "")
		if err == nil {
			_ = res.Body.Close() // only the status matters
		} else if !errors.Is(err, objstore.ErrNoBucket) && !errors.Is(err, errUnknownPath) {
			// Those two errors are ignored, because mirrors may lack this endpoint.
			return "", err
		}
	}
	return info.SHA, nil
}

// Get implements [objstore.Store].
func (s *Store) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	body, err := s.get(ctx, key, etag, off, n)
	return body, s.fail("get", key, err)
}

func (s *Store) get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	if err := s.ready(ctx); err != nil {
		return nil, err
	}
	if !fs.ValidPath(key) || off < 0 || n <= 0 {
		return nil, fmt.Errorf("%w: key or range [%d, +%d)", objstore.ErrInvalid, off, n)
	}
	file := fmt.Sprintf("%s/%s/resolve/%s/%s", s.client.base, s.repo, s.revision, escapePath(key))
	res, err := s.client.download(ctx, file, etag, fmt.Sprintf("bytes=%d-%d", off, off+n-1))
	if err != nil {
		return nil, err
	}
	err = cmp.Or(httpio.CheckRange(res.StatusCode, res.Header, off, n),
		objstore.CheckSize(ctx, httpio.ObjectSize(res.Header)))
	if err != nil {
		return nil, errors.Join(err, res.Body.Close())
	}
	return httpio.Exact(res.Body, n), nil
}

func escapePath(name string) string { return strings.ReplaceAll(url.PathEscape(name), "%2F", "/") }
