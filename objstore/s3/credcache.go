package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"golang.org/x/sys/unix"
)

const (
	// reloadInterval is how often keys without an expiry are retrieved again.
	reloadInterval = time.Minute
	// retrieveTimeout bounds one retrieval. It leaves time for more attempts within the default
	// origin timeout.
	retrieveTimeout = 15 * time.Second
	// retryInterval is the minimum time between retrievals after a failure or a rejection.
	retryInterval = 2 * time.Second
)

// ErrCredentialsPending is wrapped together with the context's error when a caller stops waiting
// for credentials.
var ErrCredentialsPending = errors.New("the credential source (credential_process, STS or agent) has not responded")

// A CredentialCache holds the keys for a [Config]. It is safe for concurrent use.
//
// Unlike the AWS SDK's cache, it refreshes keys in the background before they expire, keeps using
// them while refreshes fail, and notices changes to the credentials file.
type CredentialCache struct {
	retrieve func(context.Context) (aws.Credentials, error) // nil if the keys are fixed
	file     string                                         // to watch for changes; may be ""
	log      *slog.Logger

	mu         sync.Mutex
	keys       aws.Credentials // empty for anonymous requests
	validUntil time.Time
	refreshAt  time.Time
	err        error         // of the last retrieval
	pending    chan struct{} // closed when the running retrieval ends; nil if none
	stale      bool          // callers must wait for a retrieval
	rejectedAt time.Time
	stamp      fileStamp // of file when the last retrieval began
}

// NewCredentialCache returns a cache for cfg.Credentials. It retrieves keys on first use.
func NewCredentialCache(cfg Config) *CredentialCache {
	c := cfg.Credentials
	switch {
	case c.Source == SourceAnonymous:
		return new(CredentialCache)
	case c.AccessKey != "" || c.Source == SourceStatic:
		return &CredentialCache{keys: aws.Credentials{
			AccessKeyID: c.AccessKey, SecretAccessKey: c.SecretKey, SessionToken: c.SessionToken,
		}}
	}
	cache := &CredentialCache{
		retrieve: (&resolver{cfg: cfg}).retrieve,
		log:      cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
	}
	if c.Source == SourceFile {
		cache.file = locateProfile(c).credentialsFile
	}
	return cache
}

// Keys returns the current keys as static or anonymous credentials. The error is
// [objstore.ErrCredentials] if a retry cannot help.
func (c *CredentialCache) Keys(ctx context.Context) (Credentials, error) {
	keys, err := c.get(ctx)
	switch {
	case err != nil:
		return Credentials{}, err
	case !keys.HasKeys():
		return Credentials{Source: SourceAnonymous}, nil
	}
	return Credentials{Source: SourceStatic, AccessKey: keys.AccessKeyID, SecretKey: keys.SecretAccessKey,
		SessionToken: keys.SessionToken}, nil
}

func (c *CredentialCache) get(ctx context.Context) (aws.Credentials, error) {
	if c.retrieve == nil {
		return c.keys, nil
	}
	if err := ctx.Err(); err != nil {
		return aws.Credentials{}, err
	}
	stamp := stampOf(c.file)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pending == nil {
		c.stale = c.stale || stamp != c.stamp
		if c.stale || !time.Now().Before(c.refreshAt) {
			c.pending = make(chan struct{})
			c.stamp = stamp
			go c.refresh() // ends within retrieveTimeout
		}
	}
	if done := c.pending; done != nil && (c.stale || !time.Now().Before(c.validUntil)) {
		c.mu.Unlock()
		select {
		case <-done:
		case <-ctx.Done():
		}
		c.mu.Lock()
		if err := ctx.Err(); err != nil {
			return aws.Credentials{}, fmt.Errorf("%w: %w", ErrCredentialsPending, err)
		}
	}
	if c.err != nil && !time.Now().Before(c.validUntil) {
		return aws.Credentials{}, c.err
	}
	return c.keys, nil
}

func (c *CredentialCache) refresh() {
	ctx, cancel := context.WithTimeout(context.Background(), retrieveTimeout)
	defer cancel()
	keys, err := c.retrieve(ctx)
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.pending)
	if err != nil && c.err == nil {
		c.log.Warn("cannot retrieve credentials", "error", err)
	}
	c.pending = nil
	c.stale = false
	c.err = err
	if err != nil {
		c.refreshAt = now.Add(retryInterval)
		return
	}
	if keys.Source != c.keys.Source {
		c.log.Info("using credentials", "source", keys.Source)
	}
	c.keys, c.refreshAt, c.validUntil = keys, now.Add(reloadInterval), now.Add(2*reloadInterval)
	if keys.CanExpire {
		lifetime := max(keys.Expires.Sub(now), time.Second)
		c.refreshAt, c.validUntil = now.Add(lifetime*4/5), now.Add(lifetime)
	}
}

// renew retrieves keys after the server rejected used, and reports whether they differ. If the
// provider fails, it returns that error, which explains the rejection.
func (c *CredentialCache) renew(ctx context.Context, used aws.Credentials) (bool, error) {
	if c.retrieve == nil {
		return false, nil
	}
	c.mu.Lock()
	if sameKeys(c.keys, used) && time.Since(c.rejectedAt) >= retryInterval {
		c.rejectedAt = time.Now()
		c.stale = true
	}
	c.mu.Unlock()
	if keys, err := c.get(ctx); err != nil || !sameKeys(keys, used) {
		return err == nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return false, c.err
}

func sameKeys(a, b aws.Credentials) bool {
	return a.AccessKeyID == b.AccessKeyID && a.SecretAccessKey == b.SecretAccessKey && a.SessionToken == b.SessionToken
}

// A fileStamp changes when a file is written or replaced. It is zero for a missing file.
type fileStamp struct {
	inode   uint64
	size    int64
	changed unix.Timespec
}

func stampOf(name string) fileStamp {
	var st unix.Stat_t
	if name == "" || unix.Stat(name, &st) != nil {
		return fileStamp{}
	}
	return fileStamp{st.Ino, st.Size, st.Ctim}
}

// minioProvider gives minio-go the cached keys. It never blocks, because minio-go calls it under a
// lock and without the request's context.
type minioProvider struct{ cache *CredentialCache }

func (p minioProvider) Retrieve() (credentials.Value, error) {
	p.cache.mu.Lock()
	defer p.cache.mu.Unlock()
	keys := p.cache.keys
	if !keys.HasKeys() {
		return credentials.Value{SignerType: credentials.SignatureAnonymous}, nil
	}
	return credentials.Value{AccessKeyID: keys.AccessKeyID, SecretAccessKey: keys.SecretAccessKey,
		SessionToken: keys.SessionToken, SignerType: credentials.SignatureV4}, nil
}

func (p minioProvider) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	return p.Retrieve()
}

func (minioProvider) IsExpired() bool { return true }
