// Package contents lists what the cluster caches, for "shardwell du".
//
// Each member answers from the latest result of its [dataset.Scanner], which bounds the memory and the disk time that
// scans take. The node that the administrator asks polls the members until their scans have ended, and adds up their
// directories as they arrive. Nothing is stored, and no cached object counts as read.
package contents

import (
	"cmp"
	"context"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/evict/evictpb"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// outlineDirs is about what fits on a screen. It also keeps the responses of 10,000 members small.
const outlineDirs = 48

// A Scanner measures the local cache. [dataset.Scanner] implements and documents it.
type Scanner interface {
	Renew()
	Poll() (result *dataset.Scan, scannedBytes int64)
}

// Rules says who uses and pins data. [dataset.Registry] implements and documents it.
type Rules interface {
	Users() []dataset.User
	UserPins() []dataset.Pin
	PinAccount(owner, zone string) dataset.PinAccount
}

// Config holds the dependencies of a [Service]. All fields are required.
type Config struct {
	Endpoint *rpc.Endpoint
	Scanner  Scanner
	Disks    *disk.Set
	Rules    Rules
	Zone     string // of this node; may be empty
	Mounts   func() []*mount.Mount
	Members  func() []*report.Member // sorted by name
	// Locate returns the bucket through which the node reads a URI with its own credentials.
	Locate func(config.URI) (objstore.Bucket, string, error)
}

// A Service reports the contents of this node's cache, and collects those of all members. It is safe for concurrent
// use.
type Service struct {
	report.UnimplementedScannerServer
	cfg Config
}

// New returns a service and registers it with the endpoint.
func New(cfg Config) *Service {
	s := &Service{cfg: cfg}
	report.RegisterScannerServer(cfg.Endpoint, s)
	return s
}

// GetScan implements [report.ScannerServer]. It never fails.
func (s *Service) GetScan(_ context.Context, req *report.ScanRequest) (*report.Scan, error) {
	if req.Renew {
		s.cfg.Scanner.Renew()
	}
	scan, scannedBytes := s.cfg.Scanner.Poll()
	if scan == nil {
		var usedBytes int64
		for _, d := range s.cfg.Disks.Dirs() {
			used, _ := d.Usage()
			usedBytes += used
		}
		progress := &report.ScanProgress{Nodes: 1, ScannedBytes: scannedBytes, TotalBytes: max(usedBytes, scannedBytes)}
		return &report.Scan{Progress: progress}, nil
	}
	selected := selection(req.Uri)
	resp := &report.Scan{
		Dirs:       protoconv.Slice(selected.outline(scan.Usage), encodeDir),
		RoomBytes:  scan.RoomBytes,
		Incomplete: scan.Incomplete,
		Age:        durationpb.New(time.Since(scan.Ended)),
	}
	encodeTenants(resp, scan, req.Tenant)
	for _, m := range s.cfg.Mounts() {
		user := cmp.Or(m.Tenant, m.Dir)
		resp.Mounts = append(resp.Mounts, &report.ScannedMount{Dataset: evictpb.EncodeDataset(m.Dataset()), User: user})
	}
	return report.ToValidUTF8(resp), nil
}

// encodeTenants adds the totals of one tenant to resp, or those of all if only is empty.
func encodeTenants(resp *report.Scan, scan *dataset.Scan, only string) {
	resp.HasTenants = true // without it, version 0.8 calls the totals incomplete
	resp.Tenants = make(map[string]*report.ScannedTenant)
	resp.PinBytes = make(map[string]int64)
	for tenant, u := range scan.Tenants {
		if only == "" || tenant == only {
			resp.Tenants[protoconv.Text(tenant)] = &report.ScannedTenant{Bytes: u.Bytes, PinnedBytes: u.PinnedBytes}
		}
	}
	for name, bytes := range scan.UserPins {
		if only == "" || strings.HasPrefix(name, only+"/") {
			resp.PinBytes[protoconv.Text(name)] = bytes
		}
	}
}

// A selection is the URI of a directory, with a trailing slash. It covers every endpoint and cache scope, and every
// commit of a repository unless it names one. The empty selection covers everything.
type selection string

// prefixIn returns the selected key prefix in the bucket of dir. ok is false if nothing in that bucket is selected.
func (s selection) prefixIn(dir evict.Dataset) (prefix string, ok bool) {
	for _, bucket := range []string{dir.Bucket, chunk.ContentBucket(dir.Origin, dir.Bucket)} {
		root := dataset.URI(evict.Dataset{Origin: dir.Origin, Bucket: bucket})
		if strings.HasPrefix(root, string(s)) {
			return "", true
		}
		if prefix, ok := strings.CutPrefix(string(s), root); ok {
			return prefix, true
		}
	}
	return "", false
}

// overlaps reports whether a directory is inside the selection or contains it.
func (s selection) overlaps(dir evict.Dataset) bool {
	prefix, ok := s.prefixIn(dir)
	return ok && (strings.HasPrefix(dir.Prefix, prefix) || strings.HasPrefix(prefix, dir.Prefix))
}

// truncate merges u into its ancestor that is depth levels below the selection, if it is deeper than that.
func (s selection) truncate(u dataset.DirUsage, depth int64) dataset.DirUsage {
	prefix, _ := s.prefixIn(u.Dir)
	levels := strings.SplitAfter(u.Dir.Prefix, "/") // the last is empty
	if keep := int64(strings.Count(prefix, "/")) + depth; keep < int64(len(levels)-1) {
		u.Dir.Prefix = strings.Join(levels[:keep], "")
		u.Merged = true
	}
	return u
}

// isMergedInto reports whether u includes the selected directory, but also data outside it.
func (s selection) isMergedInto(u dataset.DirUsage) bool {
	prefix, ok := s.prefixIn(u.Dir)
	return ok && u.Merged && prefix != u.Dir.Prefix && strings.HasPrefix(prefix, u.Dir.Prefix)
}

// outline returns the entries of usage that hold selected data, merged into about outlineDirs. It keeps the immediate
// subdirectories of the selection apart, however many there are, so that the user can select one of them next.
func (s selection) outline(usage dataset.Usage) dataset.Usage {
	counter := dataset.NewUsageCounter(outlineDirs)
	for _, u := range usage {
		prefix, ok := s.prefixIn(u.Dir)
		isInside := ok && strings.HasPrefix(u.Dir.Prefix, prefix)
		if u.LocalBytes > 0 && (isInside || s.isMergedInto(u)) {
			counter.AddBelow(strings.Count(prefix, "/")+1, u)
		}
	}
	return counter.Usage()
}

func encodeDir(u dataset.DirUsage) *report.ScannedDir {
	return &report.ScannedDir{
		Dir: evictpb.EncodeDataset(u.Dir), Merged: u.Merged, Bytes: u.LocalBytes,
		PinnedBytes: u.PinnedBytes, ProtectedBytes: u.ProtectedBytes, LastReadUnixNanos: u.LastRead,
	}
}

func decodeDir(d *report.ScannedDir) dataset.DirUsage {
	return dataset.DirUsage{
		Dir: evictpb.DecodeDataset(d.Dir), Merged: d.Merged, LocalBytes: d.Bytes,
		PinnedBytes: d.PinnedBytes, ProtectedBytes: d.ProtectedBytes, LastRead: d.LastReadUnixNanos,
	}
}
