package auth

import (
	"crypto/sha256"
	"fmt"
	"net/url"
	"strings"

	"golang.org/x/net/http/httpproxy"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore/hf"
	"github.com/shardwell/shardwell/objstore/s3"
)

// Resolve fills in origin settings from the cloud providers' own configuration. It takes the S3 endpoint, region, CA
// file and addressing style from the AWS environment variables and profile. It takes the gs:// and az:// endpoints from
// the Google and Azure environment variables.
//
// A command must call Resolve once, before it uses cfg, because no other package fills in these settings. Errors come
// from [s3.Config.WithAWSSettings], [config.Resolved.WithAWSSettings] and [config.Resolved.WithCloudSettings].
func Resolve(cfg config.Resolved) (config.Resolved, error) {
	cfg, err := resolveClouds(cfg)
	if err != nil {
		return cfg, err
	}
	c, err := S3Config(cfg.Config).WithAWSSettings()
	if err != nil {
		return cfg, err
	}
	return cfg.WithAWSSettings(map[string]string{
		"endpoint": c.Endpoint, "region": c.Region, "ca-file": c.CAFile, "addressing": c.Addressing,
	})
}

// Settings describes the origin settings and the identity of a process, so that a command can compare its own with
// those of a node. It holds no keys or tokens.
type Settings struct {
	Options     map[string]string // every option, by YAML key
	Identity    s3.Identity
	HubEndpoint string           // "" for the public Hub
	HubToken    string           // a digest; "" without a token
	Proxy       httpproxy.Config // from the environment

	// CloudDigests has the digests of the identities for gs:// and az://, by scheme.
	CloudDigests map[string]string

	// Temporary is set if the node was started by a command. The node then has that command's settings, rather than
	// defaults that an administrator chose for all commands.
	Temporary bool
	// SameUser is set if the node runs as the user who asked for its settings.
	SameUser bool
}

// Describe returns the settings of this process, whose resolved configuration is cfg. After an error, all fields except
// Identity are still valid.
func Describe(cfg config.Config) (Settings, error) {
	hub := hf.ConfigFromEnv()
	s := Settings{
		Options:     cfg.Values(),
		HubEndpoint: strings.TrimSuffix(strings.TrimRight(hub.Endpoint, "/"), hf.DefaultEndpoint),
		Proxy:       *httpproxy.FromEnvironment(),
	}
	s.CloudDigests = describeClouds(cfg)
	if hub.Token != "" {
		s.HubToken = fmt.Sprintf("%x", sha256.Sum256([]byte(hub.Token)))
	}
	var err error
	s.Identity, err = s3.Identify(S3Config(cfg).Credentials)
	return s, err
}

// publicOptions lists the options that a command needs in order to form a [Request].
var publicOptions = []string{
	"endpoint", "region", "addressing", "gcsEndpoint", "azureEndpoint", "anonymous", "requesterPays",
	"shareWithTenants",
}

// Public returns the part of s that a tenant may know. The result has no identity, so a command that receives it always
// sends its own credentials.
func (s Settings) Public() Settings {
	public := Settings{Options: make(map[string]string), HubEndpoint: s.HubEndpoint}
	for _, key := range publicOptions {
		public.Options[key] = s.Options[key]
	}
	return public
}

// location returns the endpoint and the region.
func (s Settings) location() s3.Config {
	return s3.Config{Endpoint: s.Options["endpoint"], Region: s.Options["region"]}
}

// proxyFor returns the proxy through which the process reaches endpoint, or "none".
func (s Settings) proxyFor(endpoint string) (string, error) {
	if s.Options["proxy"] != "" {
		return s.Options["proxy"], nil
	}
	target, err := url.Parse(endpoint)
	if err != nil {
		return "", err
	}
	proxy, err := s.Proxy.ProxyFunc()(target)
	if err != nil || proxy == nil {
		return config.NoProxy, err
	}
	return proxy.String(), nil
}
