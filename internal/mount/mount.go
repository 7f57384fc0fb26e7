package mount

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore"
)

// A Mount is a dataset mounted on a directory. Callers must not modify its fields.
type Mount struct {
	URI       string
	Dir       string // with symbolic links resolved
	Bucket    objstore.Bucket
	Prefix    string        // empty, or ends in a slash
	Options   config.Config // the node's configuration with the request's options applied
	Tenant    string        // see [auth.Tenant.Name]
	Principal *auth.Principal
	Archive   *Archive // nil if there is none
	Session   *fuse.Session
	User      *fuse.User // nil unless the tenant is a local user

	// [Backend.Prepare] may set Generation and Warning. Generation survives a restart.
	Generation string // of the volume's journal; "" without peer durability
	Warning    string // for the user
	// OnClose is called after the session has ended. [Backend.Configure] may set it. If a mount has both OnClose and an
	// Archive, the manager does not release its credentials, and the backend must call ReleaseCredentials.
	OnClose func()
	// Backlog returns the changes that await upload, without blocking. It is nil unless [Backend.Configure] sets it.
	Backlog func() *report.Backlog

	renewMu      sync.Mutex // held while the credentials are replaced
	sealer       sealer
	rawPrefix    string         // Prefix as written in the URI
	snapshot     string         // Options.Snapshot with the ID that it had at mount time
	stateDir     string         // empty for a resumed mount
	state        *handover.Area // shared with the keeper; nil without one
	registration atomic.Pointer[registration]
	handedOver   atomic.Bool
	cancel       func() // ends the session
	done         chan struct{}

	volume  string // see [auth.Tenant.Volume]
	tuning  atomic.Pointer[config.Tuning]
	claimMu sync.Mutex
	unclaim func() // guarded by claimMu
	ended   bool   // guarded by claimMu
}

// Validate checks whether a node would accept a mount request that arrived over the network. It does not contact the
// origin. The error names the option, URI or quota that the node would refuse.
func Validate(node config.Config, uri string, options map[string]string, tenant auth.Tenant) error {
	if err := auth.CheckRemoteOptions(node, options); err != nil {
		return err
	}
	m, err := newMount(node, Request{URI: uri, Dir: "/", Options: options, Tenant: tenant})
	if err != nil {
		return err
	}
	return m.checkQuota(node.Quota)
}

// resolveOptions returns the node's configuration with the options of req and their defaults applied. node must
// have passed [config.Resolved.CheckNode].
func resolveOptions(node config.Config, req Request) (config.Config, error) {
	destination := cmp.Or(req.Options["archive"], req.URI)
	opts, err := auth.Options(node.DefaultsFor(destination), req.Options)
	if err != nil {
		return opts, err
	}
	if opts.OriginTimeout != node.OriginTimeout {
		return opts, &config.Error{
			What: fmt.Sprintf("all mounts share the node's origin timeout of %v", node.OriginTimeout),
			Do:   "set --origin-timeout on the node",
		}
	}
	if !opts.Writable && req.Options["sse"] == "" && req.Options["sseKmsKeyId"] == "" {
		opts = opts.WithoutEncryption()
	}
	namesEncryption := opts.SSE != "" || req.Options["sse"] != ""
	if namesEncryption && !opts.Writable && req.Tenant.Name == "" { // a Pod may mount a writable volume read-only
		return opts, &config.Error{What: "a read-only mount has nothing to encrypt", Do: "remove --sse"}
	}
	if opts.Writable {
		opts, err = withWritableDefaults(opts, req.Options)
		if err != nil {
			return opts, err
		}
	}
	if opts.Snapshot != "" {
		opts, err = withSnapshotDefaults(opts, req.Options)
		if err != nil {
			return opts, err
		}
	}
	if opts.UID < 0 {
		opts.UID = int(req.Caller.UID)
	}
	if opts.GID < 0 {
		opts.GID = int(req.Caller.GID)
	}
	return opts, nil
}

// newMount validates req and resolves its options. It acquires no resources.
func newMount(node config.Config, req Request) (*Mount, error) {
	opts, err := resolveOptions(node, req)
	if err != nil {
		return nil, err
	}
	uri, err := config.ParseURI(req.URI)
	if err != nil {
		return nil, err
	}
	if !filepath.IsAbs(req.Dir) || filepath.Clean(req.Dir) != req.Dir {
		return nil, &config.Error{What: fmt.Sprintf("mountpoint %q is not a clean absolute path", req.Dir)}
	}
	opts, err = auth.Confine(opts, uri, req.Tenant.Dir)
	if err != nil {
		return nil, err
	}
	m := &Mount{URI: uri.String(), Dir: req.Dir, Options: opts, Tenant: req.Tenant.Name,
		volume: req.Tenant.Volume, done: make(chan struct{})}
	if req.Tenant.IsUser() { // the node follows no symbolic link for a user
		m.User = &fuse.User{UID: req.Caller.UID, GID: req.Caller.GID, Groups: req.Groups}
	} else {
		m.Dir = fuse.Canonical(req.Dir)
	}
	m.sealer.request = req
	m.Bucket, m.rawPrefix, err = auth.Locate(opts, uri)
	if err != nil {
		return nil, err
	}
	if m.rawPrefix != "" {
		m.Prefix = strings.TrimSuffix(m.rawPrefix, "/") + "/"
	}
	m.Archive, err = locateArchive(opts, uri)
	if err != nil {
		return nil, err
	}
	return m, nil
}

// withSnapshotDefaults makes the mount immutable. It rejects a request for another consistency.
func withSnapshotDefaults(opts config.Config, requested map[string]string) (config.Config, error) {
	if given, ok := requested["consistency"]; ok && given != config.ConsistencyImmutable {
		return opts, &config.Error{
			What: "a snapshot mount does not support consistency=" + given, Do: "remove the option",
		}
	}
	opts.Consistency = config.Consistency{Mode: config.ConsistencyImmutable}
	return opts, nil
}

// withWritableDefaults disables the features that only read-only mounts have. It rejects a request
// that asks for them.
func withWritableDefaults(opts config.Config, requested map[string]string) (config.Config, error) {
	opts.Consistency = config.Consistency{Mode: config.ConsistencyOpen}
	opts.Snapshot = ""
	opts.BackgroundFill = "off"
	implied := opts.MountAttributes()
	for _, key := range []string{"consistency", "snapshot", "backgroundFill"} {
		if given, ok := requested[key]; ok && given != implied[key] {
			return opts, &config.Error{
				What: fmt.Sprintf("a writable mount does not support %s=%s", key, given), Do: "remove the option",
			}
		}
	}
	return opts, nil
}

// checkQuota refuses a tenant's quota that exceeds the one that the administrator set on the node.
func (m *Mount) checkQuota(limit config.Bytes) error {
	if quota := m.Options.Quota; m.Tenant != "" && limit > 0 && (quota == 0 || quota > limit) {
		return &config.Error{What: fmt.Sprintf("a volume cannot raise the node's quota of %v", limit),
			Do: "lower or remove its quota, or raise the chart value config.quota"}
	}
	return nil
}

// mayLackObjects reports whether err says only that the bucket has nothing under m's prefix, and m allows that.
func (m *Mount) mayLackObjects(err error) bool {
	return m.Options.AllowEmpty && errors.Is(err, namespace.ErrEmptyRoot)
}

// Namespace returns the Kubernetes namespace if m is a volume, and otherwise the tenant's name. It returns "" for the
// administrator's mounts.
func (m *Mount) Namespace() string { return strings.TrimPrefix(m.Tenant, "namespace/") }

// Dataset returns the dataset that m exposes.
func (m *Mount) Dataset() evict.Dataset {
	return evict.Dataset{Origin: m.Bucket.Origin, Bucket: m.Bucket.Name, Prefix: m.Prefix}
}

// sameOptions reports whether the request that produced other may reuse m. For a volume, it ignores defaulted mount
// options. The kubelet repeats a volume's request to renew its credentials, and that must still succeed after an
// upgrade has changed a default. For a resumed mount, it ignores defaulted lists of checkpoint names, which follow the
// frameworks from release to release.
func (m *Mount) sameOptions(other *Mount, requested map[string]string) bool {
	isVolume := other.Tenant != "" && other.User == nil
	wanted := other.Options.MountAttributes()
	current := m.Options.MountAttributes()
	delete(wanted, "allowEmpty") // it concerns only the moment of mounting
	for key, value := range wanted {
		_, named := requested[key]
		mayHaveOldDefault := isVolume || (m.stateDir == "" && (key == "unshared" || key == "atomicFiles"))
		if value != current[key] && (named || !mayHaveOldDefault) {
			return false
		}
	}
	return auth.SameOrigin(m.Options, other.Options) && m.Options.Writable == other.Options.Writable
}

// baseConfig returns the session settings that follow from m's options.
func (m *Mount) baseConfig(log *slog.Logger) fuse.Config {
	o := m.Options
	mode, _ := prefetch.ParseMode(o.Prefetch) // validated with the options
	return fuse.Config{
		Bucket:          m.Bucket,
		Prefix:          m.rawPrefix,
		URI:             m.URI,
		UTF8Keys:        m.Bucket.Name != "" || m.Archive != nil, // a directory origin allows arbitrary bytes
		Consistency:     consistency(o.Consistency),
		UID:             uint32(o.UID),
		GID:             uint32(o.GID),
		FileMode:        fs.FileMode(o.FileMode),
		DirMode:         fs.FileMode(o.DirMode),
		Writable:        o.Writable,
		AllowOther:      o.AllowOther,
		User:            m.User,
		NoPassthrough:   o.VerifyReads == "always",
		Prefetch:        mode,
		NextFiles:       cmp.Or(o.PrefetchShards, -1), // fuse treats 0 as the default and -1 as off
		FillTrees:       o.BackgroundFill != config.FillOff,
		MetadataTimeout: time.Duration(o.OriginTimeout),
		Logger:          log,
	}
}

func consistency(c config.Consistency) namespace.Consistency {
	switch c.Mode {
	case config.ConsistencyAuto:
		return namespace.Consistency{Mode: namespace.ModeAuto}
	case config.ConsistencyOpen:
		return namespace.Consistency{Mode: namespace.ModeOpen}
	case config.ConsistencyImmutable:
		return namespace.Consistency{Mode: namespace.ModeImmutable}
	}
	if c.TTL == 0 { // which the namespace would take for its default
		return namespace.Consistency{Mode: namespace.ModeOpen}
	}
	return namespace.Consistency{Mode: namespace.ModeTTL, TTL: c.TTL}
}

// isAttached reports whether the kernel's mount table still lists m. It returns true if the table
// cannot be read.
func (m *Mount) isAttached() bool {
	if m.Session.Served() { // the kernel reuses device numbers
		return false
	}
	entries, err := fuse.Mounts()
	return err != nil || slices.ContainsFunc(entries, func(e fuse.MountEntry) bool {
		return e.Dir == m.Dir && e.Ours() && e.URI() == m.URI && e.Device == m.Session.DeviceNumber()
	})
}

// removeStale unmounts dir if it is a Shardwell mount whose process has died. It reports whether
// it did so.
func removeStale(dir string) bool {
	e, ok, err := fuse.FindMount(dir)
	stale := err == nil && ok && e.Ours() && !fuse.Connected(e.Dir)
	return stale && fuse.UnmountDir(e.Dir, true) == nil
}
