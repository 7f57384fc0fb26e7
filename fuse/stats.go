package fuse

import (
	"sync/atomic"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/namespace"
)

// A PassthroughResult records whether an open used passthrough, or why not.
type PassthroughResult int

// Passthrough results.
const (
	PassthroughUsed       PassthroughResult = iota // the kernel reads the cache file directly
	PassthroughIncomplete                          // the object is not fully cached and verified
	PassthroughCachedOpen                          // the inode already has buffered handles
	PassthroughRefused                             // the kernel rejected the cache file
	PassthroughOff                                 // unsupported or disabled
	PassthroughBroken                              // the registered cache file is no longer usable
	PassthroughSmall                               // small files use the page cache instead
	NumPassthroughResults
)

var passthroughNames = [NumPassthroughResults]string{
	"used",
	"incomplete",
	"cached_open",
	"refused",
	"off",
	"broken",
	"small",
}

func (r PassthroughResult) String() string { return passthroughNames[r] }

// Stats holds the counters of a Session.
type Stats struct {
	kernel.RequestStats
	namespace.Stats

	Passthrough [NumPassthroughResults]atomic.Int64 // opens by result

	ReadBytes   atomic.Int64 // excludes passthrough and page cache hits
	OpenFiles   atomic.Int64
	OpenBacking atomic.Int64 // files registered for passthrough
	Entries     atomic.Int64 // records in the directory log
	NextFiles   atomic.Int64 // files prefetched before they were opened

	estimatedBytes atomic.Int64 // see [Session.EstimateReads]
}
