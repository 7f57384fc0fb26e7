package disk

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
)

// Plain is a [budget.Disk] for a directory that holds no cached data, and so has nothing to evict.
type Plain struct {
	Path   string
	Floor  Floor
	Budget *budget.Budget
	// Reclaim asks caches that may share the file system to free space. It must not block.
	Reclaim func()
}

// Limit implements [budget.Disk]. The limits let the administrator use all free space above the floor, and let a tenant
// use half of it. If the file system cannot be examined, Limit returns [budget.Unlimited], and leaves it to MakeRoom to
// report the error.
func (p Plain) Limit() (bytes, inodes int64) {
	space, err := OS{}.Statfs(p.Path)
	if err != nil {
		return budget.Unlimited, budget.Unlimited
	}
	free := space.Above(p.Floor)
	if space.Above(Floor{Bytes: 2 * p.Floor.Bytes, Percent: 2 * p.Floor.Percent}).Bytes < 0 {
		p.Reclaim()
	}
	bytes, _ = p.Budget.Usage(budget.DiskBytes)
	inodes, _ = p.Budget.Usage(budget.Inodes)
	return budget.LimitForShared(bytes + free.Bytes), budget.LimitForShared(inodes + free.Inodes)
}

// MakeRoom checks that the given space is free above the floor. If it is not, MakeRoom calls Reclaim and returns an
// error that matches ENOSPC, without waiting for space to be freed.
func (p Plain) MakeRoom(_ context.Context, bytes, inodes int64) error {
	space, err := OS{}.Statfs(p.Path)
	if err != nil {
		return err
	}
	if !space.Above(p.Floor).Covers(Amount{bytes, inodes}) {
		p.Reclaim()
		return fmt.Errorf("%s has too little free space (see --min-free): %w", p.Path, unix.ENOSPC)
	}
	return nil
}
