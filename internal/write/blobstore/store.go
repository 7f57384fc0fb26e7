// Package blobstore keeps file content on two nodes until it is uploaded.
//
// A [Sender] copies a staging file to a peer while the file is being written. It then turns both copies into a blob: an
// immutable, synced file with a checksum for each piece. Blobs are grouped by mounted prefix, and a request for one
// prefix cannot reach the blobs of another. The caller decides when to remove a blob. The layout on disk is:
//
//	pending/PREFIX_ID/spec                 the caller's description of the prefix
//	pending/PREFIX_ID/ID.DEADLINE.TENANT   the content, followed by the checksums
//
// The spec is on the first disk of the staging area. A blob stays on the disk on which it was written.
package blobstore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/write/blobstore/replicapb"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/transfer"
)

const (
	pendingName = "pending"
	specName    = "spec"
	// specBytes is charged for a spec, the temporary copy that replaces it, and their directory.
	specBytes = 16 << 10
	// maxTenantBlobs bounds the memory and inodes of a tenant's small files, which its quota in bytes
	// does not. It allows two full journals.
	maxTenantBlobs = 1 << 16
)

var (
	validID     = regexp.MustCompile(`^[A-Za-z0-9]{1,64}$`)
	errNotHeld  = errors.New("no such staged file")
	errDraining = errors.New("the node is draining or has no cache disk")
)

// A Blob describes content that this node holds.
type Blob struct {
	ID       string
	Tenant   string
	Deadline time.Duration // on the journal's clock; after it, the blob may be removed if it is unused
	Size     int64         // of the content, in bytes

	path  string
	local *localCopy // nil if an earlier process has written the blob
}

// Config configures a [Store]. All fields except OnRead and Memory are required.
type Config struct {
	Area     *staging.Area
	Endpoint *rpc.Endpoint
	Members  func() []member.Member
	Health   *health.Table
	// OnRead, if not nil, is called for each piece of a blob that this node reads, with the member that supplied it.
	OnRead func(member string, bytes int64)
	// Push sends data to [Store.Receive] on a member.
	Push   func(ctx context.Context, member string, p transfer.Push) error
	Memory *budget.Budget // charged for the pushes that are being received
	// Accept is called before this node stores a second copy for a peer. It must create the prefix if necessary (see
	// [Store.SaveSpec]), and keep the prefix until the store calls release.
	Accept func(prefixID, tenant string, spec []byte) (release func(), err error)
}

// A Store holds the blobs of a node. It is safe for concurrent use.
type Store struct {
	cfg       Config
	dir       string
	drafts    *drafts
	receiving *budget.Account
	sending   chan struct{} // semaphore for outgoing runs
	specMu    sync.Mutex    // serializes SaveSpec and RemovePrefix
	leftovers sync.Map      // has as keys the paths of removed blobs whose files remain

	mu       sync.Mutex
	blobs    map[string]map[string]Blob // by prefix and ID
	tenants  map[string]map[string]int  // number of blobs by tenant and prefix
	draining bool
}

// Open loads the blobs on disk, registers the RPC methods and returns the store. It also returns the saved specs by
// prefix ID. If some files cannot be loaded, it returns the joined errors, and the store holds the remaining blobs.
func Open(cfg Config) (*Store, map[string][]byte, error) {
	s := &Store{
		cfg:       cfg,
		dir:       filepath.Join(cfg.Area.Dir, pendingName),
		drafts:    newDrafts(),
		blobs:     make(map[string]map[string]Blob),
		tenants:   make(map[string]map[string]int),
		receiving: cfg.Memory.Open(budget.System).Account(budget.Memory),
		sending:   make(chan struct{}, maxSending),
	}
	replicapb.RegisterReplicasServer(cfg.Endpoint, server{Store: s})
	if cfg.Area.Dir == "" {
		return s, nil, nil
	}
	specs := make(map[string][]byte)
	var errs []error
	for _, disk := range cfg.Area.Disks() {
		entries, err := os.ReadDir(filepath.Join(disk.Dir, pendingName))
		if !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
		for _, v := range entries {
			errs = append(errs, s.load(disk, v.Name()))
			// The first disk may be new. Without this directory, the prefix would count as given up.
			errs = append(errs, os.MkdirAll(s.Dir(v.Name()), 0o700))
			if specs[v.Name()] == nil { // a mount restores a missing one
				specs[v.Name()], _ = os.ReadFile(filepath.Join(disk.Dir, pendingName, v.Name(), specName))
			}
		}
	}
	return s, specs, errors.Join(errs...)
}

func (s *Store) load(disk staging.Disk, prefixID string) error {
	dir := filepath.Join(disk.Dir, pendingName, prefixID)
	files, err := os.ReadDir(dir)
	for _, f := range files {
		path := filepath.Join(dir, f.Name())
		if f.Name() == specName {
			s.cfg.Area.Adopt(path, budget.System, specBytes)
		}
		fields := strings.SplitN(f.Name(), ".", 3)
		if len(fields) < 3 {
			continue
		}
		deadline, deadlineErr := strconv.ParseInt(fields[1], 10, 64)
		tenant, tenantErr := url.PathUnescape(fields[2])
		info, statErr := f.Info()
		if bad := errors.Join(deadlineErr, tenantErr, statErr); bad != nil {
			err = errors.Join(err, bad)
			continue
		}
		s.cfg.Area.Adopt(path, tenant, info.Size())
		trailer := (info.Size() + PieceBytes + sumBytes - 1) / (PieceBytes + sumBytes) * sumBytes
		size := max(0, info.Size()-trailer)
		s.add(prefixID, Blob{ID: fields[0], Tenant: tenant, Deadline: time.Duration(deadline), Size: size, path: path})
	}
	return err
}

func (s *Store) add(prefixID string, b Blob) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.blobs[prefixID] == nil {
		s.blobs[prefixID] = make(map[string]Blob)
	}
	if s.tenants[b.Tenant] == nil {
		s.tenants[b.Tenant] = make(map[string]int)
	}
	s.blobs[prefixID][b.ID] = b
	s.tenants[b.Tenant][prefixID]++
	s.cfg.Area.Charge(b.Tenant, b.Size)
}

func (s *Store) countBlobs(tenant string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, count := range s.tenants[tenant] {
		n += count
	}
	return n
}

// keep durably turns f into a blob.
func (s *Store) keep(ctx context.Context, prefixID string, b Blob, f *staging.File, sums []byte) error {
	if !validID.MatchString(prefixID) || !validID.MatchString(b.ID) {
		return errors.New("invalid prefix or blob ID")
	}
	if b.Tenant != "" && s.countBlobs(b.Tenant) >= maxTenantBlobs {
		return fmt.Errorf("%d files of %s await upload on this node", maxTenantBlobs, b.Tenant)
	}
	name := fmt.Sprintf("%s.%d.%s", b.ID, b.Deadline, url.PathEscape(b.Tenant))
	kept, err := f.Keep(ctx, filepath.Join(pendingName, prefixID, name), sums)
	if err != nil {
		return err
	}
	b.path = kept.Path
	b.local = &localCopy{Kept: kept, trailer: sums}
	s.add(prefixID, b)
	if s.isDraining() { // in this order, a drain cannot miss the blob
		return errors.Join(errDraining, s.Remove(prefixID, b.ID))
	}
	return nil
}

// Lookup returns a blob that this node holds.
func (s *Store) Lookup(prefixID, id string) (Blob, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b, ok := s.blobs[prefixID][id]
	return b, ok
}

// Blobs returns the blobs of a prefix.
func (s *Store) Blobs(prefixID string) []Blob {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.blobs[prefixID]))
}

// PrefixIDs returns the prefixes in which a tenant has blobs.
func (s *Store) PrefixIDs(tenant string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.tenants[tenant]))
}

// Remove deletes a blob if it exists. If the file cannot be deleted, Remove returns the error and leaves the file to
// [Store.RemoveLeftovers]. The store drops the blob regardless, so that nothing waits for a disk that has failed.
func (s *Store) Remove(prefixID, id string) error {
	b, ok := s.Lookup(prefixID, id)
	if !ok {
		return nil
	}
	err := s.cfg.Area.Remove(b.path)
	if err != nil {
		s.leftovers.Store(b.path, true)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.blobs[prefixID][id]; !ok {
		return err
	}
	s.cfg.Area.Charge(b.Tenant, -b.Size)
	delete(s.blobs[prefixID], id)
	if len(s.blobs[prefixID]) == 0 {
		delete(s.blobs, prefixID)
	}
	counts := s.tenants[b.Tenant]
	counts[prefixID]--
	if counts[prefixID] == 0 {
		delete(counts, prefixID)
		if len(counts) == 0 {
			delete(s.tenants, b.Tenant)
		}
	}
	return err
}

// RemoveLeftovers tries again to delete the files that Remove could not, because their disk may have recovered.
func (s *Store) RemoveLeftovers() {
	for path := range s.leftovers.Range {
		if s.cfg.Area.Remove(path.(string)) == nil {
			s.leftovers.Delete(path)
		}
	}
}

// HasLeftovers reports whether RemoveLeftovers has any file to delete.
func (s *Store) HasLeftovers() bool {
	for range s.leftovers.Range {
		return true
	}
	return false
}

// Dir returns the directory of a prefix on the first disk.
func (s *Store) Dir(prefixID string) string { return filepath.Join(s.dir, prefixID) }

// SaveSpec durably creates a prefix or replaces its spec. It rejects a malformed ID. After a file
// system error, the disk may have the old spec or the new one.
func (s *Store) SaveSpec(prefixID string, spec []byte) error {
	if !validID.MatchString(prefixID) {
		return errors.New("invalid prefix ID")
	}
	s.specMu.Lock()
	defer s.specMu.Unlock()
	area := s.cfg.Area
	name := filepath.Join(s.Dir(prefixID), specName)
	if old, err := os.ReadFile(name); err == nil && bytes.Equal(old, spec) {
		return nil
	}
	area.Adopt(name, budget.System, max(specBytes, int64(len(spec))))
	err := os.MkdirAll(s.Dir(prefixID), 0o700)
	if err == nil {
		err = errors.Join(os.WriteFile(name+".new", spec, 0o600), area.Sync(name+".new"), area.Sync(s.dir),
			area.Sync(area.Dir))
	}
	if err == nil {
		err = errors.Join(os.Rename(name+".new", name), area.Sync(s.Dir(prefixID)))
	}
	return err
}

// RemovePrefix calls unused, and deletes the prefix's directory if the result is true. SaveSpec cannot run between the
// check and the deletion. removed is true whenever the deletion was attempted, even if it failed because the directory
// still has files.
func (s *Store) RemovePrefix(prefixID string, unused func() bool) (removed bool, err error) {
	s.specMu.Lock()
	defer s.specMu.Unlock()
	if !unused() {
		return false, nil
	}
	// Blobs that Open could not load remain, and make the removal of their directory fail.
	for _, disk := range s.cfg.Area.Disks() {
		dir := filepath.Join(disk.Dir, pendingName, prefixID)
		_ = s.cfg.Area.Remove(filepath.Join(dir, specName))
		_ = os.Remove(filepath.Join(dir, specName+".new"))
		diskErr := os.Remove(dir)
		if !errors.Is(diskErr, fs.ErrNotExist) {
			err = errors.Join(err, diskErr)
		}
	}
	return true, err
}

// Drain makes the store refuse new blobs.
func (s *Store) Drain() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.draining = true
}

// CheckEmpty returns an error if any disk holds a non-empty blob, including a blob that Open could not load. It also
// returns an error if a disk cannot be checked.
func (s *Store) CheckEmpty() error {
	return s.cfg.Area.Walk(pendingName, func(path string, info fs.FileInfo) error {
		_, isLeftover := s.leftovers.Load(path)
		if isLeftover || strings.Count(info.Name(), ".") < 2 || info.Size() == 0 {
			return nil
		}
		return fmt.Errorf("%s awaits its upload", path)
	})
}

func (s *Store) isDraining() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.draining
}

// Close drops the second copies that are being received. The endpoint must be closed first.
func (s *Store) Close() {
	s.drafts.mu.Lock()
	ids := slices.Collect(maps.Keys(s.drafts.byID))
	s.drafts.mu.Unlock()
	for _, id := range ids {
		s.drafts.drop(id)
	}
}
