package auth

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/azure"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/gcs"
	"github.com/shardwell/shardwell/objstore/origin"
	"github.com/shardwell/shardwell/objstore/s3"
)

// CloudConfig returns the settings in cfg for gs:// or az://.
func CloudConfig(cfg config.Config, scheme string) cloud.Config {
	return cloud.Config{
		Scheme: scheme, Endpoint: cfg.EndpointOf(scheme), CAFile: cfg.CAFile, Proxy: cfg.Proxy,
		RefuseLocal: cfg.RefuseLocal, Anonymous: cfg.Anonymous,
	}
}

// originOf returns the [objstore.Bucket.Origin] of the object store that cfg selects for a scheme.
func originOf(cfg config.Config, scheme string) (string, error) {
	if scheme == chunk.SchemeS3 {
		return S3Config(cfg).Origin()
	}
	return CloudConfig(cfg, scheme).Origin()
}

// SameClouds reports whether a and b have the same endpoints for gs:// and az://, however they are spelled.
func SameClouds(a, b config.Config) bool {
	return !slices.ContainsFunc(chunk.CloudSchemes, func(scheme string) bool {
		originA, errA := originOf(a, scheme)
		originB, errB := originOf(b, scheme)
		return a.EndpointOf(scheme) != b.EndpointOf(scheme) && (errA != nil || errB != nil || originA != originB)
	})
}

// resolveClouds completes cfg with the endpoints in the variables of Google's and Microsoft's tools.
func resolveClouds(cfg config.Resolved) (config.Resolved, error) {
	settings, _ := azure.ReadSettings(os.Getenv) // an error concerns only az://, where Identify reports it
	return cfg.WithCloudSettings(map[string]string{
		"gcs-endpoint":   cmp.Or(cfg.GCSEndpoint, gcs.EndpointFromEnv()),
		"azure-endpoint": cmp.Or(cfg.AzureEndpoint, settings.Endpoint),
	})
}

// describeClouds returns the value of [Settings.CloudDigests].
func describeClouds(cfg config.Config) map[string]string {
	digests := make(map[string]string)
	for _, scheme := range chunk.CloudSchemes {
		id, err := origin.Provider(scheme).Identify()
		digests[scheme] = id.Digest
		if err != nil || cfg.Anonymous {
			digests[scheme] = "none" // no command has this identity
		}
	}
	return digests
}

// validateCloud refuses credentials and options that conflict or do not apply to gs:// and az://.
func (a *Authorizer) validateCloud(cfg config.Config, creds Credentials, b objstore.Bucket) error {
	node := a.node
	otherS3 := cfg.Endpoint != node.Endpoint || cfg.Region != node.Region || cfg.Addressing != node.Addressing ||
		cfg.RequesterPays != node.RequesterPays
	otherProfile := !cfg.Anonymous && (cfg.CredentialsFile != node.CredentialsFile || cfg.Profile != node.Profile)
	var what, do string
	switch {
	case otherS3, otherProfile:
		what = fmt.Sprintf("the endpoint, region, profile and other options of S3 do not apply to %s://", b.Scheme())
		do = "remove them"
	case creds != Credentials{CloudKey: creds.CloudKey}:
		what = fmt.Sprintf("%s:// accepts only %s credentials", b.Scheme(), origin.Provider(b.Scheme()).Name())
		do = "remove the others"
	case !creds.Given() && node.Anonymous && !cfg.Anonymous:
		what = "the node is anonymous, and the request has no credentials"
		do = "add credentials"
	case !creds.Given():
		return nil
	case cfg.Anonymous && !node.Anonymous:
		what = "the request has credentials, but is anonymous"
		do = "use only one"
	case a.isNodeEndpoint(b) && (cfg.CAFile != node.CAFile || cfg.Proxy != node.Proxy):
		what = "a tenant cannot set the CA file or proxy of the node's endpoint"
		do = "remove the option"
	default:
		return origin.Provider(b.Scheme()).CheckKey(creds.CloudKey)
	}
	return &config.Error{What: what, Do: do}
}

// restoreCloud gives p the identity of a request for gs:// or az://. It repeats the validation, because a
// request whose credentials do not apply must not be left with those of the node.
func (a *Authorizer) restoreCloud(p *Principal, cfg config.Config, creds Credentials) error {
	if err := a.validateCloud(cfg, creds, p.bucket); err != nil {
		return err
	}
	c := CloudConfig(cfg, p.bucket.Scheme())
	c.Key = creds.CloudKey
	options := fmt.Sprintf("%q %t", c.CAFile, c.RefuseLocal)
	if c.Proxy != a.node.Proxy { // nodes may each have their own proxy
		options += " " + c.Proxy
	}
	switch {
	case creds.Given():
		return p.useCloud(a.digest(c.Scheme, options, string(c.Key)), c)
	case c.Anonymous == a.node.Anonymous:
		return p.useCloud(chunk.NodeIdentity, c)
	case c.Route() == CloudConfig(a.node, c.Scheme).Route():
		return p.useCloud(chunk.Anonymous, c)
	}
	return p.useCloud(a.digest(string(chunk.Anonymous), options), c)
}

// useCloud is like [Principal.use] for gs:// and az://.
func (p *Principal) useCloud(id chunk.Identity, cfg cloud.Config) error {
	if p.closed {
		return nil
	}
	release, err := p.auth.pool.RegisterCloud(id, cfg)
	if err != nil {
		return err
	}
	p.become(id, release)
	p.cloud = cfg
	return nil
}

// A KeySource returns the current credentials of this process in a form that a node accepts. It may run a
// credential helper.
type KeySource func(context.Context) (Credentials, error)

// NewKeySource returns a KeySource for the object store with the given scheme. cfg selects the credentials, and log may
// be nil. For gs:// and az://, it fails if the credentials, the CA file or the proxy are malformed.
func NewKeySource(cfg config.Config, scheme string, log *slog.Logger) (KeySource, error) {
	provider := origin.Provider(scheme)
	if provider == nil {
		c := S3Config(cfg)
		c.Logger = log
		cache := s3.NewCredentialCache(c)
		return func(ctx context.Context) (Credentials, error) {
			k, err := cache.Keys(ctx)
			return Credentials{AccessKey: k.AccessKey, SecretKey: k.SecretKey, SessionToken: k.SessionToken}, err
		}, nil
	}
	id, err := provider.Identify()
	if err != nil {
		return nil, err
	}
	if id.Key != "" {
		return func(context.Context) (Credentials, error) { return Credentials{CloudKey: id.Key}, nil }, nil
	}
	transport, err := cloud.NewTransport(CloudConfig(cfg, scheme))
	if err != nil {
		return nil, err
	}
	tokenKey := provider.Delegate(transport, log)
	return func(ctx context.Context) (Credentials, error) {
		key, err := tokenKey(ctx)
		return Credentials{CloudKey: key}, err
	}, nil
}

// chooseCloudIdentity is like [Request.chooseIdentity] for gs:// and az://.
func (r *Request) chooseCloudIdentity(cfg config.Config, node Settings) error {
	if cfg.Anonymous {
		return nil // an option says so
	}
	id, err := origin.Provider(r.scheme).Identify()
	if err != nil || (id.Digest == "" && !node.Temporary) {
		return err // without an identity of the caller, the administrator's choice applies
	}
	delete(r.Options, "anonymous")
	if id.Digest == node.CloudDigests[r.scheme] {
		return nil
	}
	keys, err := NewKeySource(cfg, r.scheme, nil)
	r.sendKeys(keys, id.Key == "", node)
	return err
}

// chooseCloudConnection is like [Request.chooseConnection] for gs:// and az://.
func (r *Request) chooseCloudConnection(caller, node Settings) error {
	key := config.EndpointKey(r.scheme)
	r.chooseEndpoint(key, caller, node)
	endpoint, err := cloud.Config{Scheme: r.scheme, Endpoint: caller.Options[key]}.URL()
	if err != nil {
		return err
	}
	own, err := cloud.Config{Scheme: r.scheme, Endpoint: node.Options[key]}.URL()
	if err == nil && *own != *endpoint {
		r.Endpoint = endpoint.String()
		r.NodeEndpoint = own.String()
	}
	if err == nil && *own == *endpoint && !node.Temporary {
		return nil // the administrator decides how the node reaches its own endpoint
	}
	return r.chooseRoute(endpoint.String(), []string{"caFile"}, caller, node)
}
