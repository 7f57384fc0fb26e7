package budget

import (
	"context"
	"fmt"
)

// A Disk provides the space for [DiskBytes] and [Inodes]. It may use uncharged space for cached data, but must evict
// that data when a charge needs the space.
type Disk interface {
	// Limit returns the current upper bounds on the sum of all charges.
	Limit() (bytes, inodes int64)
	// MakeRoom blocks until the given space, which the caller has already charged, is free on the disk. Its error
	// matches ENOSPC if the disk is full.
	MakeRoom(ctx context.Context, bytes, inodes int64) error
}

// SetDisk makes d provide the budget's disk space. Call it before any group is opened.
func (b *Budget) SetDisk(d Disk) {
	b.disk = d
	b.UpdateDiskLimit()
}

// minInodes is the lowest inode limit that a disk can set. Each mount takes two inodes, and a full disk must not
// prevent mounts. On such a disk, [Files.Charge] still fails because [Disk.MakeRoom] does.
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

// LimitForShared returns the total limit at which tenants share n, after the reserve and the guarantees are set aside.
// Use it to make all free space of a disk available to tenants, if [System] needs no space on that disk.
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

// Charge adds bytes and inodes to the account, and waits until the disk has evicted enough cached data to hold them. If
// [Files.WaitShare] or [Disk.MakeRoom] fails, Charge returns that error and charges nothing.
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

// WaitShare charges bytes and inodes. If they do not fit, it waits as [Account.WaitShare] does. It does not free disk
// space, so the caller must also call [Files.MakeRoom]. If it returns an error, nothing is charged.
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

// ChargeShare charges bytes and inodes without waiting and without freeing disk space. If the tenant's share is used
// up, it returns [ErrExhausted] and charges nothing.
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

// MakeRoom calls [Disk.MakeRoom] to evict cached data until the given space is free. The caller must already have
// charged that space. For example, a writer calls MakeRoom just before it fills a hole in a sparse file. The error
// matches ENOSPC if the disk is full.
func (f *Files) MakeRoom(ctx context.Context, bytes, inodes int64) error {
	if f == nil || f.budget.disk == nil || (bytes == 0 && inodes == 0) {
		return nil
	}
	return f.budget.disk.MakeRoom(ctx, bytes, inodes)
}

// Force charges for files that already exist, even if they do not fit; see [Account.Force].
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
