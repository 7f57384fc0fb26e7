package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/control"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore"
)

// plan works out what a request asks for, without touching anything.
func (n *Node) plan(req control.MountRequest) (*mount, error) { return planMount(n.cfg, req) }

// planMount is plan for a node of the configuration node.
func planMount(node config.Config, req control.MountRequest) (*mount, error) {
	cfg, err := auth.Options(node, req.Options)
	if err != nil {
		return nil, err
	}
	if cfg.OriginTimeout != node.OriginTimeout {
		return nil, &config.Error{What: fmt.Sprintf("this node waits %v for the origin on behalf of all its mounts", node.OriginTimeout),
			Do: "set --origin-timeout where the node is started"}
	}
	if cfg.UID < 0 {
		cfg.UID = int(req.Caller.UID)
	}
	if cfg.GID < 0 {
		cfg.GID = int(req.Caller.GID)
	}
	uri, err := config.ParseURI(req.URI)
	if err != nil {
		return nil, err
	}
	if !filepath.IsAbs(req.Dir) || filepath.Clean(req.Dir) != req.Dir {
		return nil, &config.Error{What: fmt.Sprintf("mountpoint %q is not an absolute path without . and ..", req.Dir)}
	}
	bucket, named, err := auth.Locate(cfg, uri)
	if err != nil {
		return nil, err
	}
	return &mount{uri: uri.String(), bucket: bucket, named: named, prefix: dirPrefix(named), options: cfg, ended: make(chan struct{})}, nil
}

// dirPrefix returns what the keys of a directory begin with.
func dirPrefix(named string) string {
	if named == "" || strings.HasSuffix(named, "/") {
		return named
	}
	return named + "/"
}

// sameData reports whether two mounts show the same.
func (m *mount) sameData(o *mount) bool { return m.bucket == o.bucket && m.prefix == o.prefix }

// sameOptions reports whether two mounts show things in the same way.
func (m *mount) sameOptions(o *mount) bool {
	a, b := m.options, o.options
	return (m.who == o.who || m.who.IsNode() == o.who.IsNode()) && auth.SameOrigin(a, b) && a.UID == b.UID && a.GID == b.GID && a.FileMode == b.FileMode && a.DirMode == b.DirMode &&
		a.AllowOther == b.AllowOther && a.Consistency == b.Consistency && a.VerifyReads == b.VerifyReads &&
		a.CachePolicy == b.CachePolicy && a.Quota == b.Quota && a.PrefetchShards == b.PrefetchShards && a.TarView == b.TarView && a.BackgroundFill == b.BackgroundFill
}

// mountConfig is what of a session depends on the mount alone.
func mountConfig(m *mount) fuse.Config {
	cfg := m.options
	return fuse.Config{
		Bucket: m.bucket, Prefix: m.named, URI: m.uri, UTF8Keys: m.bucket.Name != "", // a directory has any
		Consistency: consistency(cfg.Consistency),
		UID:         uint32(cfg.UID), GID: uint32(cfg.GID), FileMode: fs.FileMode(cfg.FileMode), DirMode: fs.FileMode(cfg.DirMode),
		AllowOther: cfg.AllowOther, NoPassthrough: cfg.VerifyReads == "always",
	}
}

// fuseConfig is how a session of this node shows a mount.
func (n *Node) fuseConfig(m *mount) fuse.Config {
	c := mountConfig(m)
	if m.options.TarView {
		c.Tars = objects.Tars(n.tars, n.cache, m.who)
	}
	c.Metadata, c.Data = m.who.Metadata(n.names), objects.Data(n.cache, m.who)
	c.AuthTTL = m.who.AuthTTL
	c.PrefetchBytes, c.NextFiles = n.prefetchBytes(), nextFiles(m.options.PrefetchShards)
	c.MetadataTimeout, c.Buffers, c.Logger = time.Duration(n.cfg.OriginTimeout), n.buffers, n.log
	if m.area != nil {
		c.State, c.Mounter = m.area, mounter{n.keeping, m}
	}
	return c
}

func consistency(c config.Consistency) namespace.Consistency {
	switch c.Mode {
	case config.ConsistencyOpen:
		return namespace.Consistency{Mode: namespace.ModeOpen}
	case config.ConsistencyImmutable:
		return namespace.Consistency{Mode: namespace.ModeImmutable}
	}
	return namespace.Consistency{Mode: namespace.ModeTTL, TTL: c.TTL}
}

// forgetInMounts has the mounts of a bucket ask anew for the names under a prefix.
func (n *Node) forgetInMounts(ctx context.Context, b objstore.Bucket, prefix string) error {
	var errs []error
	for _, m := range n.mounts.all() {
		if m.bucket != b {
			continue
		}
		if err := m.session.Invalidate(ctx, prefix); err != nil {
			errs = append(errs, fmt.Errorf("mount %s: %w", m.session.Dir(), err))
		}
	}
	return errors.Join(errs...)
}
