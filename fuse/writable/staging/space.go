package staging

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
)

// A space is the charge to the budget for one inode and its content. It lasts while a [File] or a
// name refers to the inode. Only a sole user may change its size.
type space struct {
	trusted bool
	group   *budget.Group
	files   *budget.Files
	bytes   int64 // as allocated
	users   atomic.Int32
}

// newSpace returns an empty space with one user.
func (a *Area) newSpace(disk Disk, tenant string) *space {
	if a.Quota > 0 {
		tenant = budget.Admin // the quota replaces the tenant's share
	}
	s := &space{trusted: tenant == budget.Admin, group: disk.Budget.Open(tenant)}
	s.files = s.group.Files()
	s.users.Store(1)
	return s
}

// explain turns a refused charge into EDQUOT if only the tenant's share is used up, and otherwise into
// ENOSPC.
func (s *space) explain(err error) error {
	if !errors.Is(err, budget.ErrExhausted) {
		return err
	}
	used, limit := s.group.Budget().Usage(budget.DiskBytes)
	if s.trusted || used >= limit {
		return fmt.Errorf("staged files exceed the size of their directory or --min-free: %w", unix.ENOSPC)
	}
	return fmt.Errorf("staged files exceed the tenant's share of the disk (see --staging-quota): %w", unix.EDQUOT)
}

// resize changes the charge to that of a file of the given size, into which write bytes are about to
// be written. After an error, the charge is unchanged.
func (s *space) resize(ctx context.Context, size, write int64) error {
	growth := budget.Allocated(size) - s.bytes
	var unfilled, inodes int64 // charged earlier, without room
	if write > max(0, growth) {
		unfilled = write // it may fill a hole
	}
	if s.bytes == 0 {
		inodes = 1
	}
	if err := s.files.MakeRoom(ctx, unfilled, inodes); err != nil {
		return err
	}
	if growth < 0 {
		s.files.Release(-growth, 0)
	} else if err := s.files.Charge(ctx, growth, 0); err != nil {
		return s.explain(err)
	}
	s.bytes += growth
	return nil
}

// force raises the charge to that of a file of the given size, even if that does not fit.
func (s *space) force(size int64) {
	growth := max(0, budget.Allocated(size)-s.bytes)
	s.files.Force(growth, 0)
	s.bytes += growth
}

// release removes a user. The last one ends the charge.
func (s *space) release() {
	if s.users.Add(-1) == 0 {
		s.group.Close()
	}
}

// Adopt charges tenant for an existing file of the given size, until [Area.Remove] is called for the file. It replaces
// any earlier charge for the same name.
func (a *Area) Adopt(name, tenant string, size int64) {
	s := a.newSpace(a.diskOf(name), tenant)
	s.files.Force(0, 1)
	s.force(size)
	a.setName(name, s)
}

// Remove deletes a file and releases the charge that [File.Keep] or [Area.Adopt] made for it. The file need not exist.
// If it cannot be deleted, Remove returns the error and the charge stays.
func (a *Area) Remove(name string) error {
	if err := os.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	a.setName(name, nil)
	return nil
}

// setName makes a name a user of s, which may be nil, and releases its previous space. The caller
// must have counted the new user.
func (a *Area) setName(name string, s *space) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if old := a.named[name]; old != nil {
		old.release()
	}
	delete(a.named, name)
	if s == nil {
		return
	}
	if a.named == nil {
		a.named = make(map[string]*space)
	}
	a.named[name] = s
}
