package disk

import (
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// Reject is the reason a block was not stored.
type Reject uint8

// Reasons for a [RejectError].
const (
	RejectSize     Reject = iota // the directory, or its space for owned blocks, is full
	RejectFloor                  // the file system's free space would go under the floor
	RejectInodes                 // free inodes would go under the floor
	RejectNoSpace                // ENOSPC
	RejectQuota                  // EDQUOT
	RejectIO                     // any other failure of a system call
	RejectDown                   // the disk is down
	RejectPolicy                 // the dataset's cache policy is "none"
	RejectDataset                // the quota of its dataset is used up
	RejectZeroSum                // the block's CRC is 0, which in a sidecar means "none"; one block in 2^32
	RejectReadOnly               // EROFS
	NumRejects
)

func (r Reject) String() string {
	return [...]string{
		"size", "floor", "inodes", "no-space", "quota", "io", "down", "policy", "dataset-quota", "zero-sum",
		"read-only",
	}[r]
}

// Loss is the reason cached data was discarded.
type Loss uint8

// Reasons for losing cached data.
const (
	LossChecksum  Loss = iota // a block does not match its CRC
	LossReadError             // a block, or its CRC, could not be read
	LossSidecar               // a malformed sidecar
	LossVersion               // the sidecar has a different layout version
	LossGeometry              // the sidecar has a different chunk or block size
	LossIdentity              // a sidecar that belongs to another object
	LossTruncated             // a file of the wrong length
	LossNoData                // a sidecar without its data
	NumLosses
)

func (l Loss) String() string {
	return [...]string{
		"checksum", "read-error", "sidecar", "version", "geometry", "identity", "truncated", "no-data",
	}[l]
}

// Stats holds a [Dir]'s counters since Open.
type Stats struct {
	Rejected [NumRejects]atomic.Int64 // blocks not stored, by reason
	Lost     [NumLosses]atomic.Int64  // counts blocks for LossChecksum and LossReadError, otherwise objects

	StoredBlocks       atomic.Int64
	StoredBytes        atomic.Int64
	RefusedBytes       atomic.Int64 // owned, downloaded for a reader, and not kept for lack of room
	LastRefusal        atomic.Int64 // when data in use last left no room for such bytes, in Unix nanoseconds
	ReadBytes          atomic.Int64 // returned by ReadAt and ReadRun
	VerifiedBytes      atomic.Int64
	EvictedObjects     atomic.Int64
	EvictedBytes       atomic.Int64
	EvictedPinnedBytes atomic.Int64 // part of EvictedBytes
	PunchedBlocks      atomic.Int64 // blocks evicted individually
	Walks              atomic.Int64 // full directory walks
	ScrubbedBytes      atomic.Int64 // read and checked by Scrub
	ScrubDamaged       atomic.Int64 // blocks that Scrub dropped
	ScrubRounds        atomic.Int64 // completed scrub rounds
	ScrubPauses        atomic.Int64 // seconds paused for a busy or unhealthy disk
	DirectProbes       atomic.Int64 // O_DIRECT health probes
	Hung               atomic.Int64 // calls that timed out
	Stalled            atomic.Int64 // gauge: downloads and opens waiting for disk writes; updated by the caller
}

// A RejectError reports why a block was not stored. It matches [ErrNotAdmitted].
type RejectError struct {
	Reason Reject
	Err    error // the failed system call, or nil
}

func (e *RejectError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("%v: %v", ErrNotAdmitted, e.Reason)
	}
	return fmt.Sprintf("%v: %v: %v", ErrNotAdmitted, e.Reason, e.Err)
}

// Is reports whether target is [ErrNotAdmitted].
func (e *RejectError) Is(target error) bool { return target == ErrNotAdmitted }

// Unwrap returns the error of the system call.
func (e *RejectError) Unwrap() error { return e.Err }

// plainRejects avoids an allocation per block on a full disk.
var plainRejects = [NumRejects]*RejectError{
	RejectSize:     {Reason: RejectSize},
	RejectFloor:    {Reason: RejectFloor},
	RejectInodes:   {Reason: RejectInodes},
	RejectDown:     {Reason: RejectDown},
	RejectPolicy:   {Reason: RejectPolicy},
	RejectDataset:  {Reason: RejectDataset},
	RejectZeroSum:  {Reason: RejectZeroSum},
	RejectReadOnly: {Reason: RejectReadOnly},
}

// rejectOf classifies a failed system call.
func rejectOf(err error) *RejectError {
	var e *RejectError
	switch {
	case errors.As(err, &e):
		return e
	case errors.Is(err, unix.ENOSPC):
		return &RejectError{RejectNoSpace, err}
	case errors.Is(err, unix.EROFS):
		return &RejectError{RejectReadOnly, err}
	case errors.Is(err, unix.EDQUOT):
		return &RejectError{RejectQuota, err}
	}
	return &RejectError{RejectIO, err}
}
