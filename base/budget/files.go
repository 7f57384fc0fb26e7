package budget

import (
	"context"
	"fmt"
)

// A Disk provides the space for [DiskBytes] and [Inodes]. It may fill what is not charged with cached
// data, which it then has to evict.
type Disk interface {
	// Limit returns the total that charges can reach now.
	Limit() (bytes, inodes int64)
	// MakeRoom returns when space that has been charged can be allocated. Its error matches ENOSPC if
	// the disk is full.
	MakeRoom(ctx context.Context, bytes, inodes int64) error
}

// SetDisk makes d provide the budget's disk space. Call it before any group is opened.
func (b *Budget) SetDisk(d Disk) {
	b.disk = d
	b.UpdateDiskLimit()
}

// minInodes is the lowest limit that a disk can set, so that a full one does not prevent mounts,
// which take two inodes each. [Files.Charge] is still refused by [Disk.MakeRoom].
const minInodes = 4096

// UpdateDiskLimit sets the limits of [DiskBytes] and [Inodes] to those of the disk.
func (b *Budget) UpdateDiskLimit() {
	if b == nil || b.disk == nil {
		return
	}
	bytes, inodes := b.disk.Limit()
	b.SetLimit(DiskBytes, bytes)
	b.SetLimit(Inodes, max(inodes, minInodes))
}

// LimitForShared returns the limit whose shared part is n. It is for a disk on which [System] needs no
// reserve.
func LimitForShared(n int64) int64 { return int64(float64(min(n, Unlimited)) / sharedFraction) }

// fileUnitBytes is the allocation unit of ext4, XFS, Btrfs and tmpfs with their default options.
const fileUnitBytes = 4096

// Allocated returns the bytes to charge for a file of the given size.
func Allocated(size int64) int64 {
	return (min(size, Unlimited) + fileUnitBytes - 1) / fileUnitBytes * fileUnitBytes
}

// Files is an account for files that cannot be evicted. It charges bytes and inodes together.
type Files struct {
	budget        *Budget
	bytes, inodes *Account
}

// Files returns a new, empty account for files.
func (g *Group) Files() *Files {
	if g == nil {
		return nil
	}
	return &Files{budget: g.budget, bytes: g.Account(DiskBytes), inodes: g.Account(Inodes)}
}

// Charge adds to the account and waits until cached data has made room. It returns the error of
// [Files.WaitShare] or [Disk.MakeRoom]. Nothing is charged then.
func (f *Files) Charge(ctx context.Context, bytes, inodes int64) error {
	if f == nil {
		return nil
	}
	if err := f.WaitShare(ctx, bytes, inodes); err != nil {
		return err
	}
	err := f.MakeRoom(ctx, bytes, inodes)
	if err != nil {
		f.Release(bytes, inodes)
	}
	return err
}

// WaitShare is like Charge, but it leaves the call of [Files.MakeRoom] to the caller. It returns the
// error of [Account.WaitShare], and charges nothing then.
func (f *Files) WaitShare(ctx context.Context, bytes, inodes int64) error {
	if f.ChargeShare(bytes, inodes) == nil {
		return nil
	}
	if err := f.bytes.WaitShare(ctx, bytes); err != nil {
		return fmt.Errorf("disk space: %w", err)
	}
	if err := f.inodes.WaitShare(ctx, inodes); err != nil {
		f.bytes.Release(bytes)
		return fmt.Errorf("inodes: %w", err)
	}
	return nil
}

// ChargeShare is like WaitShare, but it does not wait. It returns [ErrExhausted], and charges nothing,
// if the tenant's share is used up.
func (f *Files) ChargeShare(bytes, inodes int64) error {
	if f == nil || f.tryCharge(bytes, inodes) {
		return nil
	}
	f.budget.UpdateDiskLimit() // space may have been freed
	if f.tryCharge(bytes, inodes) {
		return nil
	}
	return fmt.Errorf("disk space: %w", ErrExhausted)
}

func (f *Files) tryCharge(bytes, inodes int64) bool {
	if !f.bytes.Charge(bytes) {
		return false
	}
	if !f.inodes.Charge(inodes) {
		f.bytes.Release(bytes)
		return false
	}
	return true
}

// MakeRoom calls [Disk.MakeRoom] for space that was charged earlier, such as a hole in a file. The error
// matches ENOSPC if the disk is full.
func (f *Files) MakeRoom(ctx context.Context, bytes, inodes int64) error {
	if f == nil || f.budget.disk == nil || bytes == 0 && inodes == 0 {
		return nil
	}
	return f.budget.disk.MakeRoom(ctx, bytes, inodes)
}

// Force adds files that exist already; see [Account.Force].
func (f *Files) Force(bytes, inodes int64) {
	if f != nil {
		f.bytes.Force(bytes)
		f.inodes.Force(inodes)
	}
}

// Release undoes a charge.
func (f *Files) Release(bytes, inodes int64) {
	if f != nil {
		f.bytes.Release(bytes)
		f.inodes.Release(inodes)
	}
}

// MakeRoom calls [Disk.MakeRoom] for n bytes that have been charged to an account for [DiskBytes]. The
// error matches ENOSPC if the disk is full.
func (a *Account) MakeRoom(ctx context.Context, n int64) error {
	if a == nil || a.group.budget.disk == nil {
		return nil
	}
	return a.group.budget.disk.MakeRoom(ctx, n, 0)
}
