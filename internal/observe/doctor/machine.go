package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/peer/secret"
)

const (
	// minOpenFiles leaves room for connections to about a thousand peers and for open cache files.
	minOpenFiles = 8192
	// minMemoryChunks is the memory limit, in chunks, below which few fetches can run in parallel.
	minMemoryChunks = 32
)

// A machine holds facts about the kernel and this process.
type machine struct {
	release       string           // kernel version
	features      *kernel.Features // nil after probeErr
	probeErr      error
	mountSetattr  bool
	deviceErr     error // from opening /dev/fuse
	fusermountErr error
	root          bool
	sysAdmin      bool // has CAP_SYS_ADMIN
	userNamespace bool
	openFiles     uint64
	memoryBytes   int64 // the lower of RAM and the cgroup limit
}

func inspectMachine() machine {
	var (
		name  unix.Utsname
		limit unix.Rlimit
		caps  [2]unix.CapUserData
	)
	// These calls fail only for invalid arguments.
	_ = unix.Uname(&name)
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)
	_ = unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &caps[0])
	m := machine{
		release: unix.ByteSliceToString(name.Release[:]), root: os.Geteuid() == 0,
		sysAdmin:  caps[0].Effective&(1<<unix.CAP_SYS_ADMIN) != 0,
		openFiles: limit.Cur, memoryBytes: mem.Physical(),
	}
	if cgroup, ok := mem.Limit(); ok {
		m.memoryBytes = min(m.memoryBytes, cgroup)
	}
	// The initial user namespace maps all IDs; see user_namespaces(7).
	uidMap, err := os.ReadFile("/proc/self/uid_map")
	m.userNamespace = err == nil && !strings.Contains(string(uidMap), "4294967295")
	dev, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	m.deviceErr = err
	if err == nil {
		_ = dev.Close()
	}
	_, m.fusermountErr = fuse.Fusermount()
	m.features, m.probeErr = kernel.Probe()
	m.mountSetattr = fuse.HasMountSetattr()
	return m
}

func (m machine) check(r *checklist, cfg config.Config) {
	m.checkKernel(r, cfg)
	m.checkFUSE(r)
	if m.openFiles < minOpenFiles {
		r.warn("open-files", "the limit of %d open files is low", m.openFiles).
			fix("raise it to 65536 with ulimit -n or LimitNOFILE=")
	} else {
		r.ok("open-files", "limit %d", m.openFiles)
	}
	limit := cmp.Or(int64(cfg.Memory), m.memoryBytes)
	want := minMemoryChunks * int64(cfg.ChunkSize)
	switch {
	case limit > m.memoryBytes:
		r.fail(
			"memory",
			"--memory %s exceeds the available %s",
			cfg.Memory,
			size(m.memoryBytes),
		).fix("lower or omit --memory")
	case limit < want:
		r.warn("memory", "a memory limit of %s allows few parallel fetches", size(limit)).
			fix("raise --memory or the container's limit to at least " + size(want))
	default:
		r.ok("memory", "%s available", size(limit))
	}
}

func (m machine) checkKernel(r *checklist, cfg config.Config) {
	name := fmt.Sprintf("Linux %s with pages of %d KiB", m.release, os.Getpagesize()>>10)
	if m.probeErr != nil {
		r.skip("kernel", "%s: cannot probe its features, which needs CAP_SYS_ADMIN: %v", name, m.probeErr)
	} else {
		m.checkFeatures(r, name)
	}
	switch {
	case cfg.VerifyReads == "always":
		r.skip("passthrough", "disabled by --verify-reads=always")
	case !m.sysAdmin || m.userNamespace:
		r.warn("passthrough", "FUSE passthrough needs CAP_SYS_ADMIN on the host: cached reads use more CPU").
			fix("run the node as root for the best throughput")
	}
}

func (m machine) checkFeatures(r *checklist, name string) {
	var all, missing []string
	for _, feature := range []struct {
		present      bool
		name, effect string
	}{
		{m.features.Passthrough.Load(), "passthrough", "cached reads use more CPU"},
		{m.features.DirectMmap.Load(), "mappings with direct I/O", "Parquet reads fetch more"},
		{m.features.ExpireOnly.Load(), "entry expiry", "directories are looked up every second"},
		{m.mountSetattr, "mount_setattr", "the CSI driver does not start"},
	} {
		all = append(all, feature.name)
		if !feature.present {
			missing = append(missing, fmt.Sprintf("%s (%s)", feature.name, feature.effect))
		}
	}
	if len(missing) > 0 {
		r.warn("kernel", "%s lacks %s", name, strings.Join(missing, ", ")).
			fix("use Linux 6.9 or later with CONFIG_FUSE_PASSTHROUGH")
		return
	}
	r.ok("kernel", "%s has %s", name, strings.Join(all, ", "))
}

func (m machine) checkFUSE(r *checklist) {
	switch {
	case errors.Is(m.deviceErr, fs.ErrPermission):
		r.fail(
			"fuse",
			"%v",
			m.deviceErr,
		).fix("run as root or chmod 666 /dev/fuse; in a container, add --device /dev/fuse")
	case m.deviceErr != nil:
		r.fail("fuse", "%v", m.deviceErr).fix("run modprobe fuse; in a container, add --device /dev/fuse")
	case m.sysAdmin:
		r.ok("fuse", "/dev/fuse and CAP_SYS_ADMIN are available")
	case m.root:
		r.fail("fuse", "root lacks CAP_SYS_ADMIN and cannot mount").fix("start the container with --cap-add SYS_ADMIN")
	case m.fusermountErr != nil:
		r.fail("fuse", "fusermount3 not found").fix("install the fuse3 package, or run as root")
	default:
		r.ok("fuse", "/dev/fuse and fusermount3 are available")
	}
}

func checkMounts(_ context.Context, r *checklist) {
	mounts, err := fuse.Mounts()
	if err != nil {
		r.skip("mounts", "%v", err)
	}
	for _, m := range mounts {
		if m.Ours() && !fuse.Connected(m.Dir) {
			r.warn("mounts", "%s is unreadable because its node has exited", m.Dir).
				fix("mount it again, or remove it with shardwell umount")
		}
	}
}

func checkClock(_ context.Context, r *checklist) {
	switch state, err := unix.Adjtimex(new(unix.Timex)); {
	case err != nil:
		r.skip("clock", "cannot read the synchronization state: %v", err)
	case state == unix.TIME_ERROR:
		r.warn("clock", "the system clock is not synchronized").fix(syncClock)
	default:
		r.ok("clock", "synchronized")
	}
}

const syncClock = "enable NTP, for example with chrony or systemd-timesyncd"

// checkConfig reports settings that are valid but probably unintended.
func checkConfig(r *checklist, cfg config.Config) {
	remoteSeed := slices.ContainsFunc(cfg.Join, func(seed string) bool { return !isLoopback(seed) })
	switch {
	case remoteSeed && isLoopback(cfg.Bind):
		r.warn("network", "--join is set, but other machines cannot reach --bind %s", cfg.Bind).
			fix("set --bind 0.0.0.0:7946 and --peer-bind 0.0.0.0:7947")
	case !isLoopback(cfg.Bind) && isLoopback(cfg.PeerBind):
		r.fail(
			"network",
			"peers can join but cannot read from --peer-bind %s",
			cfg.PeerBind,
		).fix("set --peer-bind 0.0.0.0:7947")
	}
	if cfg.NoOwner && len(cfg.Join) == 0 {
		r.warn(
			"network",
			"--no-owner is set without --join, so no node may own the data",
		).fix("set --join or remove --no-owner")
	}
	rules := slices.Concat(cfg.AllowEndpoints, cfg.AllowNodeIdentity, cfg.AllowNodeWrites, cfg.AllowWritable)
	if len(rules) > 0 && len(cfg.AllowUsers) == 0 {
		r.warn("users", "the node has rules for tenants, but admits no users").
			fix("set --allow-users; rules for Kubernetes volumes belong to the CSI driver")
	}
	if cfg.Insecure {
		r.warn("secret", "--insecure lets anyone on the network read the cache").fix("use --secret-file")
	}
	if cfg.SecretFile != "" {
		if keys, err := secret.Open(cfg.SecretFile, cfg.PeerTLSDir); err != nil {
			r.fail("secret", "%v", err).fix("correct --secret-file or --peer-tls-dir")
		} else {
			r.ok("secret", "fingerprint %s", keys.Keys().Fingerprints())
		}
	}
}

// isLoopback reports whether addr, a host with an optional port, refers to the loopback interface.
func isLoopback(addr string) bool {
	host, _ := splitSeed(addr, "")
	ip, _ := netip.ParseAddr(host)
	return ip.IsLoopback() || host == "localhost"
}

// unsuitableFileSystems describes the file system types of statfs(2) that make a poor cache.
var unsuitableFileSystems = map[uint32]string{
	unix.TMPFS_MAGIC:           "tmpfs, which consumes memory",
	unix.OVERLAYFS_SUPER_MAGIC: "overlayfs, which prevents passthrough",
	unix.FUSE_SUPER_MAGIC:      "a FUSE file system",
	unix.NFS_SUPER_MAGIC:       "NFS, a network file system",
	unix.CEPH_SUPER_MAGIC:      "CephFS, a network file system",
	unix.CIFS_SUPER_MAGIC:      "SMB, a network file system",
	unix.SMB2_SUPER_MAGIC:      "SMB, a network file system",
	0x0bd00bd0:                 "Lustre, a network file system",
	0x47504653:                 "GPFS, a network file system",
}

// dirOrParent returns path, or its parent if a node would have to create it.
func dirOrParent(path string) string {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return filepath.Dir(path)
	}
	return path
}

func checkCacheDir(r *checklist, dir config.CacheDir, cfg config.Config) {
	const name = "cache-dir"
	path := dirOrParent(dir.Path) + "/" // the slash rejects regular files
	var st unix.Statfs_t
	if err := cmp.Or(unix.Statfs(path, &st), unix.Access(path, unix.R_OK|unix.W_OK|unix.X_OK)); err != nil {
		r.fail(name, "cannot write to %s: %v", dir.Path, err).
			fix("create the directory on a writable disk, owned by the node's user, or change --cache-dir")
		return
	}
	total, free := int64(st.Blocks)*st.Frsize, int64(st.Bavail)*st.Frsize
	switch {
	case free < cfg.MinFree.BytesOf(total)/2: // a full cache legitimately hovers around the limit
		r.fail(name, "%s has %s free, less than --min-free %s, so nothing can be cached", dir.Path, size(free),
			cfg.MinFree).
			fix("free space on the file system or change --cache-dir")
	case total > 0 && total < int64(cfg.ChunkSize):
		r.fail(name, "%s is on a file system of %s, less than one chunk, so nothing can be cached", dir.Path,
			size(total)).
			fix("check that the intended disk is mounted, or change --cache-dir")
	case st.Files > 0 && st.Ffree == 0:
		r.fail(name, "%s has no free inodes", dir.Path).fix("delete files on the file system or change --cache-dir")
	case unsuitableFileSystems[uint32(st.Type)] != "":
		r.warn(name, "%s is on %s", dir.Path, unsuitableFileSystems[uint32(st.Type)]).
			fix("set --cache-dir to a local SSD with ext4 or XFS")
	case int64(dir.Budget) > total:
		r.warn(name, "the size limit %s of %s exceeds its %s file system", dir.Budget, dir.Path, size(total)).
			fix("check that the intended disk is mounted, or lower the limit")
	default:
		r.ok(name, "%s is writable, with %s free", dir.Path, size(free))
	}
}

func checkOriginDir(r *checklist, dir string) {
	if err := unix.Access(dir, unix.R_OK); err != nil {
		r.fail(
			"origin-dir",
			"cannot read %s: %v",
			dir,
			err,
		).fix("check that it is mounted and readable by the node's user")
	}
}

func size(bytes int64) string { return humanize.IBytes(uint64(bytes)) }
