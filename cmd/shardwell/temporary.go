package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
)

// defaultCachePercent is the share of a file system that a temporary node uses by default.
const defaultCachePercent = 20

// unlockWait is how long a node that has closed its socket may take to unlock its cache directories.
const unlockWait = 3 * time.Second

// dialOrStart returns either a client of the running node or a new temporary node. Of several
// commands that find no node at the same time, one starts it and the others connect.
func dialOrStart(ctx context.Context, s streams, cfg config.Resolved, uri string) (*control.Client, *daemon, error) {
	start := time.Now()
	for {
		client, err := dialRunning(ctx, cfg.ControlSocket)
		if !errors.Is(err, control.ErrNoNode) {
			return client, nil, err
		}
		d, err := startTemporaryNode(ctx, s, cfg, uri)
		stopping := errors.Is(err, disk.ErrLocked) && time.Since(start) < unlockWait
		starting := errors.Is(err, control.ErrInUse) && time.Since(start) < reconnectTimeout
		if !stopping && !starting {
			return nil, d, err
		}
		if err := backoff.Sleep(ctx, startPollInterval); err != nil {
			return nil, nil, err
		}
	}
}

// dialRunning connects to the node and waits for its first answer. Until it has answered, a temporary node does not
// know about the client and may stop.
func dialRunning(ctx context.Context, socket string) (*control.Client, error) {
	client, err := control.Dial(ctx, socket)
	if err != nil {
		return nil, err
	}
	if _, err := client.Version(ctx); isNodeDown(err) { // the next call reports other errors
		_ = client.Close()
		return nil, err
	}
	return client, nil
}

// startTemporaryNode starts a node for a command that reads uri and found no node running.
func startTemporaryNode(ctx context.Context, s streams, r config.Resolved, uri string) (*daemon, error) {
	if r.Source("keeper-socket").Kind == "flag" {
		return nil, usagef("--keeper-socket requires `shardwell node`")
	}
	if err := checkNotService(r.ControlSocket); err != nil {
		return nil, err
	}
	settings := describe(r.Config)
	settings.Temporary = true
	isSet := func(name string) bool { return r.Source(name).Kind != "default" }
	cfg := r.WithoutMountOptions() // each request carries its own, so later mounts do not inherit these
	cfg.Mounts = nil               // they would end with this command
	if len(cfg.CacheDirs) == 0 {
		dir, err := defaultCacheDir("shardwell")
		if err != nil {
			return nil, err
		}
		cfg.CacheDirs = []config.CacheDir{dir}
		fmt.Fprintf(s.err, "caching up to %s in %s (change with --cache-dir)\n", size(int64(dir.Budget)), dir.Path)
	}
	if u, err := config.ParseURI(uri); err == nil && u.Dir != "" {
		cfg.OriginDirs = append(cfg.OriginDirs, u.Dir)
	}
	if !isSet("log-level") {
		cfg.LogLevel = "warn"
	}
	if !isSet("metrics-bind") {
		cfg.MetricsBind = "off"
	}
	if !slices.ContainsFunc([]string{"join", "bind", "peer-bind", "secret-file", "insecure"}, isSet) {
		cfg.Bind, cfg.PeerBind = "127.0.0.1:0", "127.0.0.1:0" // other users may run nodes too
	}
	log := cfg.Logger(s.err)
	if !isSet("log-level") {
		log = slog.New(withoutRepeats{log.Handler()})
	}
	return startDaemon(ctx, s, cfg, settings, nil, log)
}

// withoutRepeats drops the warnings whose error the command or the mount reports too, since a temporary node shares
// the command's terminal.
type withoutRepeats struct{ slog.Handler }

func (h withoutRepeats) Handle(ctx context.Context, r slog.Record) error {
	if r.Message == "cannot retrieve credentials" || r.Message == "metadata request failed" {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h withoutRepeats) WithAttrs(attrs []slog.Attr) slog.Handler {
	return withoutRepeats{h.Handler.WithAttrs(attrs)}
}

// cacheHome returns the parent of this user's default cache directories.
func cacheHome() string {
	if dir, err := os.UserCacheDir(); err == nil && os.Geteuid() != 0 {
		return dir
	}
	return "/var/cache"
}

// defaultCacheDir creates a cache directory in cacheHome and sizes it.
func defaultCacheDir(name string) (config.CacheDir, error) {
	path := filepath.Join(cacheHome(), name)
	var st unix.Statfs_t
	err := os.MkdirAll(path, 0o700)
	if err == nil {
		err = unix.Statfs(path, &st)
	}
	if err != nil {
		return config.CacheDir{}, fmt.Errorf("default cache directory: %w: set --cache-dir", err)
	}
	return config.CacheDir{
		Path:   path,
		Budget: config.Bytes(int64(st.Blocks) * st.Frsize / 100 * defaultCachePercent),
	}, nil
}

// defaultSocket returns the system-wide control socket if it exists, a service is configured, or this user may create
// it. Otherwise it returns a per-user socket. A user whom the machine's node refuses therefore gets an error instead of
// a private node outside the cluster.
func defaultSocket() (string, error) {
	system, configured := serviceSocket()
	_, err := os.Lstat(system)
	hasNode := configured || !errors.Is(err, fs.ErrNotExist)
	if hasNode || os.Geteuid() == 0 || unix.Access(filepath.Dir(system), unix.W_OK) == nil {
		return system, nil
	}
	return privateSocket()
}

// privateSocket returns a socket path in a directory that only this user can access.
func privateSocket() (string, error) {
	// Batch jobs often inherit an XDG_RUNTIME_DIR that does not exist on their machine.
	base := os.Getenv("XDG_RUNTIME_DIR")
	if unix.Access(base, unix.W_OK) != nil {
		base = "/tmp"
	}
	dir := filepath.Join(base, fmt.Sprint("shardwell-", os.Geteuid()))
	if err := mkdirPrivate(dir); err != nil {
		return "", fmt.Errorf("%w: set --control-socket", err)
	}
	return filepath.Join(dir, filepath.Base(config.Default().ControlSocket)), nil
}

// mkdirPrivate ensures that dir is a directory that only this user can access. Another user who
// controlled it could impersonate the node.
func mkdirPrivate(dir string) error {
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	var st unix.Stat_t
	if unix.Lstat(dir, &st) != nil || st.Mode&(unix.S_IFMT|0o077) != unix.S_IFDIR || int(st.Uid) != os.Geteuid() {
		return fmt.Errorf("%s is not a private directory of this user", dir)
	}
	return nil
}
