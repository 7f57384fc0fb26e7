package auth

import (
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/shardwell/shardwell/internal/config"
)

// remoteOptions lists the options that may have any value in a request from the network. An option
// that can name a file, a profile or a program must not be added.
var remoteOptions = []string{
	"archive", // an archive is always in a bucket
	"addressing", "allowOther", "anonymous", "backgroundFill", "cachePolicy", "closeTimeout", "consistency", "dirMode",
	"durability", "endpoint", "fileMode", "gid", "lazyAppends", "atomicFiles", "originTimeout", "prefetch",
	"prefetchShards", "quota", "refuseLocal", "region", "requesterPays", "uid", "verifyReads", "writable",
	"azureEndpoint", "gcsEndpoint", "sse", "sseKmsKeyId", "unshared", "allowEmpty",
}

// A Remote holds the origin settings that a node accepts from a peer or the controller. No field can name a file, a
// profile, a program or a proxy. The zero value selects the node's settings.
type Remote struct {
	Endpoint, Region, Addressing          *string
	GCSEndpoint, AzureEndpoint            *string
	Anonymous, RequesterPays, RefuseLocal *bool

	CA       string        // the content of a PEM bundle
	Snapshot *RemoteObject // the manifest of the snapshot to use, if any
	Writable bool

	SSE, SSEKMSKeyID string
}

// A RemoteObject identifies a snapshot manifest that is stored in a bucket.
type RemoteObject struct{ Cloud, Bucket, Key, ID string }

// ParseRemote builds a Remote from options and a CA bundle that arrived over the network. It fails if
// [CheckRemoteOptions] rejects the options or a value is malformed. It omits the options that affect only a mount.
func ParseRemote(node config.Config, options map[string]string, ca string) (Remote, error) {
	if err := CheckRemoteOptions(node, options); err != nil {
		return Remote{}, err
	}
	cfg, err := Options(node, options)
	if err != nil {
		return Remote{}, err
	}
	r := Remote{
		Endpoint:      ifChanged(cfg.Endpoint, node.Endpoint),
		Region:        ifChanged(cfg.Region, node.Region),
		Addressing:    ifChanged(cfg.Addressing, node.Addressing),
		GCSEndpoint:   ifChanged(cfg.GCSEndpoint, node.GCSEndpoint),
		AzureEndpoint: ifChanged(cfg.AzureEndpoint, node.AzureEndpoint),
		Anonymous:     ifChanged(cfg.Anonymous, node.Anonymous),
		RequesterPays: ifChanged(cfg.RequesterPays, node.RequesterPays),
		RefuseLocal:   ifChanged(cfg.RefuseLocal, node.RefuseLocal),
		CA:            ca,
		Writable:      cfg.Writable,
		SSE:           cfg.SSE,
		SSEKMSKeyID:   cfg.SSEKMSKeyID,
	}
	if cfg.Snapshot != "" {
		ref, err := config.ParseSnapshot(cfg.Snapshot)
		if err != nil {
			return Remote{}, err
		}
		r.Snapshot = &RemoteObject{Cloud: ref.URI.Cloud, Bucket: ref.URI.Bucket, Key: ref.URI.Prefix, ID: ref.ID}
	}
	return r, nil
}

func ifChanged[T comparable](value, node T) *T {
	if value == node {
		return nil
	}
	return &value
}

func override[T any](setting, value *T) {
	if value != nil {
		*setting = *value
	}
}

// regionPattern keeps a region from changing the host name that it becomes part of.
var regionPattern = regexp.MustCompile(`^[A-Za-z0-9_-]{0,64}$`)

// Check returns a [config.Error] if the region is malformed, or if a request with r and creds would misuse the node's
// own credentials. A request that uses the node's credentials must keep the node's endpoint and CA. If the node is
// anonymous, a request cannot use the node's credentials at all.
func (r Remote) Check(node config.Config, creds Credentials) error {
	if r.Region != nil && !regionPattern.MatchString(*r.Region) {
		return &config.Error{What: fmt.Sprintf("%q is not a region", *r.Region), Do: "use letters, digits, - and _"}
	}
	cfg := r.settings(node)
	if creds.Given() || cfg.Anonymous {
		return nil
	}
	requested, err := S3Config(cfg).Origin()
	own, _ := S3Config(node).Origin() // validated when the node started
	ownEndpoints := err == nil && requested == own && SameClouds(cfg, node)
	if !ownEndpoints || r.Anonymous != nil || r.CA != "" {
		return &config.Error{
			What: "over the network, a node uses its own credentials only with its own endpoint and CA",
			Do:   "send credentials with the request, or start each node with that endpoint and identity",
		}
	}
	return nil
}

// settings returns the node's configuration with all of r applied except the CA.
func (r Remote) settings(node config.Config) config.Config {
	cfg := node
	override(&cfg.Endpoint, r.Endpoint)
	override(&cfg.Region, r.Region)
	override(&cfg.Addressing, r.Addressing)
	override(&cfg.GCSEndpoint, r.GCSEndpoint)
	override(&cfg.AzureEndpoint, r.AzureEndpoint)
	override(&cfg.Anonymous, r.Anonymous)
	override(&cfg.RequesterPays, r.RequesterPays)
	override(&cfg.RefuseLocal, r.RefuseLocal)
	if cfg.Anonymous && !node.Anonymous {
		cfg.CredentialsFile = ""
		cfg.Profile = ""
	}
	cfg.Writable = r.Writable
	cfg.SSE = r.SSE
	cfg.SSEKMSKeyID = r.SSEKMSKeyID
	cfg.Snapshot = ""
	if s := r.Snapshot; s != nil {
		uri := config.URI{Cloud: s.Cloud, Bucket: s.Bucket, Prefix: s.Key}
		cfg.Snapshot = config.SnapshotRef{URI: uri, ID: s.ID}.String()
	}
	return cfg
}

// Apply returns the configuration for a request with r and creds. It fails if [Remote.Check] fails, or if the CA
// certificates cannot be saved next to the node's control socket.
func (r Remote) Apply(node config.Config, creds Credentials) (config.Config, error) {
	if err := r.Check(node, creds); err != nil {
		return config.Config{}, err
	}
	cfg := r.settings(node)
	if r.CA == "" {
		return cfg, nil
	}
	path, err := saveCA(node.ControlSocket+".ca", r.CA)
	if err != nil {
		return config.Config{}, fmt.Errorf("save CA file: %w", err)
	}
	cfg.CAFile = path
	return cfg, nil
}

// CheckRemoteOptions returns a [config.Error] unless options are safe to accept from a peer or the controller. The
// options may name only the files, profile and proxy that the node is already configured with. Call it before
// [Options], which reads the selected profile.
func CheckRemoteOptions(node config.Config, options map[string]string) error {
	for _, key := range slices.Sorted(maps.Keys(options)) {
		value := options[key]
		var allowed bool
		switch key {
		case "caFile":
			allowed = value == node.CAFile
		case "credentialsFile": // without a profile, it selects the file's default profile
			allowed = value == node.CredentialsFile && options["profile"] == node.Profile
		case "profile":
			allowed = value == node.Profile
		case "proxy":
			allowed = value == node.Proxy
		case "snapshot":
			allowed = value == "" || config.IsObjectStoreURI(value)
		default:
			allowed = slices.Contains(remoteOptions, key)
		}
		if !allowed {
			return &config.Error{
				What: fmt.Sprintf("nodes do not accept this value of option %q over the network", key),
				Do:   "remove the option, and configure local files and profiles when starting each node",
			}
		}
	}
	return nil
}
