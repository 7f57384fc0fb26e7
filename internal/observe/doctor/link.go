package doctor

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/sizing"
)

const (
	bytesPerGbit = 1e9 / 8
	// memoryPerGbit is a rule of thumb: 4 GiB fill 25 Gbit/s, and 16 GiB fill 100 Gbit/s.
	memoryPerGbit = (4 << 30) / 25.0
	// enoughShare is the part of a link's nominal speed that counts as filling it. Headers take most of the rest.
	enoughShare = 0.9

	// A test of a drive writes like the cache: concurrent direct writes to one file. It ends after driveTestBytes
	// or driveTestTime, so that it hardly disturbs a job.
	driveTestWriters = 4
	driveTestRun     = 4 << 20
	driveTestBytes   = 256 << 20
	driveTestTime    = 250 * time.Millisecond
)

// A drive is the device of a cache directory.
type drive struct {
	dir   string
	gbits float64 // its write rate in Gbit/s
}

// checkLink compares the memory and the drives with the speed of the node's link.
func (n Node) checkLink(_ context.Context, r *checklist) {
	limit := cmp.Or(int64(n.Config.Memory), mem.DefaultLimit())
	link := linkGbits(os.DirFS("/"), n.interfaceName())
	if want := memoryToFill(link, limit); want > 0 {
		r.warn("throughput", "a memory limit of %s holds this node below its link's %g Gbit/s", size(limit), link).
			fix("raise --memory or the container's limit to " + size(want))
	}
	if link == 0 { // as on most virtual machines
		gbits := float64(limit) / memoryPerGbit
		r.ok("throughput", "a memory limit of %s suits a link of up to %.0f Gbit/s", size(limit), gbits)
	}
	drives, err := measureDrives(n.Config)
	if err != nil {
		r.skip("throughput", "cannot measure the cache drives: %v", err)
	} else if len(drives) > 0 {
		judgeDrives(r, link, drives)
	}
}

// memoryToFill returns the memory limit in bytes that is needed to saturate a link of linkGbits Gbit/s. It returns 0 if
// the current limit, limitBytes, already provides nearly as many buffers.
func memoryToFill(linkGbits float64, limitBytes int64) int64 {
	want := int64(linkGbits * memoryPerGbit)
	buffers := func(limit int64) float64 {
		shares := sizing.Divide(limit)
		return float64(shares.ArenaBytes + shares.ExtraBytes)
	}
	if buffers(limitBytes) >= enoughShare*buffers(want) {
		return 0
	}
	return want
}

// judgeDrives compares drives with a link, whose speed is 0 if unknown.
func judgeDrives(r *checklist, linkGbits float64, drives []drive) {
	slowest := drives[0]
	for _, d := range drives {
		if d.gbits < slowest.gbits {
			slowest = d
		}
	}
	total := slowest.gbits * float64(len(drives)) // each gets an equal share of the files
	rates := fmt.Sprintf("the cache drive of %s writes %.1f Gbit/s", slowest.dir, slowest.gbits)
	if len(drives) > 1 {
		rates += fmt.Sprintf(", so %d drives store many files at %.1f Gbit/s, but one large file no faster than "+
			"its drive", len(drives), total)
	}
	switch {
	case linkGbits == 0 && len(drives) > 1:
		r.ok("throughput", "%s (RAID 0 avoids that); the link's speed is unknown", rates)
	case linkGbits == 0:
		r.ok("throughput", "%s; the link's speed is unknown", rates)
	case total < enoughShare*linkGbits:
		r.warn("throughput", "%s; that holds downloads below the link's %g Gbit/s", rates, linkGbits).
			fix("repeat this on an idle node; then use faster or more drives, joined as RAID 0")
	case slowest.gbits < enoughShare*linkGbits:
		r.warn("throughput", "%s; that holds such a file below the link's %g Gbit/s", rates, linkGbits).
			fix("join the drives as RAID 0, and give the node one --cache-dir")
	default:
		r.ok("throughput", "%s; the link has %g Gbit/s", rates, linkGbits)
	}
}

// measureDrives tests each file system of the cache directories, one after the other.
func measureDrives(cfg config.Config) (drives []drive, err error) {
	seen := make(map[uint64]bool)
	for _, c := range cfg.CacheDirs {
		dir := dirOrParent(c.Path)
		var st unix.Stat_t
		var space unix.Statfs_t
		if err := cmp.Or(unix.Stat(dir, &st), unix.Statfs(dir, &space)); err != nil {
			return nil, fmt.Errorf("%s: %w", dir, err)
		}
		if seen[st.Dev] {
			continue
		}
		seen[st.Dev] = true
		bytes := min(driveTestBytes, int64(space.Bavail)*space.Frsize/16) // leaves the space to saves
		gbits, err := measureDrive(dir, bytes/driveTestRun)
		if err != nil {
			return nil, err
		}
		drives = append(drives, drive{c.Path, gbits})
	}
	return drives, nil
}

// measureDrive writes up to runs pieces of driveTestRun bytes to an unnamed file in dir, and
// returns the rate in Gbit/s.
func measureDrive(dir string, runs int64) (gbits float64, err error) {
	if runs < driveTestWriters {
		return 0, errors.New(dir + " has too little free space")
	}
	f, err := os.OpenFile(dir, os.O_WRONLY|unix.O_TMPFILE|unix.O_DIRECT, 0o600)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	if err := f.Truncate(runs * driveTestRun); err != nil { // writes that extend a file run one at a time
		return 0, err
	}
	buf, err := unix.Mmap(-1, 0, driveTestRun, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return 0, err
	}
	defer unix.Munmap(buf) //nolint:errcheck // fails only for an invalid mapping
	_, _ = rand.Read(buf)  // cannot fail; some drives skip zeros
	var writers errgroup.Group
	writers.SetLimit(driveTestWriters)
	var written int64
	start := time.Now()
	for ; written < runs*driveTestRun && time.Since(start) < driveTestTime; written += driveTestRun {
		off := written
		writers.Go(func() error {
			_, err := f.WriteAt(buf, off)
			return err
		})
	}
	err = writers.Wait()
	return float64(written) / bytesPerGbit / time.Since(start).Seconds(), err
}

// interfaceName returns the interface that has the address of a running node, or "".
func (n Node) interfaceName() string {
	var self netip.AddrPort
	for _, m := range n.Status.GetMembers() {
		if m.Id == n.Status.Id {
			self, _ = netip.ParseAddrPort(m.Address) // an invalid address matches no interface
		}
	}
	return interfaceWith(self.Addr())
}

// LinkRate returns the speed in bytes per second of the interface with the address self, or else of the default route's
// interface. It returns 0 if the speed is unknown, as on most virtual machines.
func LinkRate(self netip.Addr) float64 {
	return linkGbits(os.DirFS("/"), interfaceWith(self)) * 1e9 / 8
}

// interfaceWith returns the name of the interface with an address, or "" if there is none but loopback.
func interfaceWith(self netip.Addr) string {
	all, _ := net.Interfaces() // after an error, the default route applies
	for _, i := range all {
		addrs, _ := i.Addrs()
		for _, a := range addrs {
			p, err := netip.ParsePrefix(a.String())
			if err == nil && p.Addr() == self && !self.IsLoopback() {
				return i.Name
			}
		}
	}
	return ""
}

// linkGbits returns the speed of the named interface in Gbit/s. An empty name selects the default route's interface. It
// returns 0 if the speed is unknown or the interface is virtual: a veth device always claims 10 Gbit/s.
func linkGbits(root fs.FS, name string) float64 {
	routes, _ := fs.ReadFile(root, "proc/net/route") // an error gives no routes
	for line := range strings.Lines(string(routes)) {
		if fields := strings.Fields(line); name == "" && len(fields) > 1 && fields[1] == "00000000" {
			name = fields[0]
		}
	}
	dir := "sys/class/net/" + name
	_, err := fs.Stat(root, dir+"/device")
	members, _ := fs.Glob(root, dir+"/lower_*") // of a bond or a VLAN
	if err != nil && len(members) == 0 {
		return 0
	}
	text, _ := fs.ReadFile(root, dir+"/speed")
	mbits, _ := strconv.Atoi(strings.TrimSpace(string(text))) // 0 after an error, -1 if unknown
	return float64(max(0, mbits)) / 1000
}
