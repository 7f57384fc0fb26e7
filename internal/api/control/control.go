// Package control implements the local API between the shardwell commands and a node: gRPC over a
// Unix socket.
//
// The [Server] identifies callers with SO_PEERCRED. Root and the node's user can call the whole [Node].
// Other users reach a separate, smaller service; see [Users]. Errors keep their message and sentinel
// across the socket, so callers of a [Client] can use errors.Is.
package control

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/internal/auth"
)

// Node is the API that the socket exposes. Methods are safe for concurrent use and return promptly
// when ctx is done. Errors are one line and suitable for users. An error from a callback stops the
// method, which returns it.
type Node interface {
	// Mount mounts a URI and returns when the mount is readable. Repeating a request succeeds and
	// replaces the mount's credentials.
	Mount(ctx context.Context, req MountRequest) (MountReply, error)
	// Umount unmounts dir. It fails if the mount is in use.
	Umount(ctx context.Context, dir string) error
	// Release lazily unmounts dir; open files remain readable. It succeeds if dir is not mounted.
	Release(ctx context.Context, dir string) error
	// Usage returns the size of the dataset mounted on dir.
	Usage(ctx context.Context, dir string) (Usage, error)
	// Status describes the node and its view of the cluster.
	Status(ctx context.Context) (Status, error)
	// Refresh invalidates the metadata under uri on all nodes. For S3 it covers the endpoints that
	// this node uses, and endpoint unless that is empty.
	Refresh(ctx context.Context, uri, endpoint string) (RefreshResult, error)
	// List calls yield for each object and prefix directly under a URI.
	List(ctx context.Context, req ListRequest, yield func(Entry) error) error
	// Read reads one version of an object. It calls begin with the metadata, then write with the
	// verified bytes in order. write must not retain its argument.
	Read(ctx context.Context, req ReadRequest, begin func(Entry) error, write func([]byte) error) error
	// Drain migrates the node's data to other nodes and stops it, reporting progress periodically.
	Drain(ctx context.Context, report func(DrainProgress) error) error
	// SetLeaving takes the node out of the ring or puts it back. A leaving node migrates its data in the
	// background and keeps serving its mounts. If it stops, members do not wait for its return.
	SetLeaving(ctx context.Context, leaving bool) error
	// Doctor diagnoses the node. Failed checks are findings, not errors.
	Doctor(ctx context.Context, req DoctorRequest) (Diagnosis, error)
}

// DrainProgress reports the progress of [Node.Drain].
type DrainProgress struct {
	DoneBytes, TotalBytes int64
	FailedBytes           int64 // not migrated; these will be read from the origin again
	UploadBytes           int64 // written data that must reach the origin before the migration starts
}

// MountRequest holds the arguments of [Node.Mount].
type MountRequest struct {
	URI     string
	Dir     string            // a clean absolute path
	Options map[string]string // see config.Config.WithAttributes
	Caller  Caller            // set by the server
	// Credentials overrides the credentials selected by Options, which default to the node's.
	Credentials auth.Credentials
	// Tenant is set if the caller acts for an untrusted party.
	Tenant auth.Tenant
	// Groups holds the caller's supplementary groups if Tenant is a user. It is set by the server.
	Groups []int
}

// Tuning holds the mount options that can change while a volume is mounted. A zero field leaves
// the option unchanged.
type Tuning struct {
	CachePolicy string `json:"cachePolicy,omitempty"`
	QuotaBytes  int64  `json:"quotaBytes,omitempty"`
	Prefetch    string `json:"prefetch,omitempty"`
}

// MountReply is the result of [Node.Mount].
type MountReply struct {
	Source   string // the mounted URI
	Existing bool   // the mount already existed
	Warning  string // for the user, or ""
}

// Usage describes the part of a mounted dataset that has been listed, and how much of it this node
// caches.
type Usage struct {
	Objects    int64
	Bytes      int64
	LocalBytes int64
}

// ListRequest holds the arguments of [Node.List].
type ListRequest struct {
	URI     string
	Options map[string]string // see config.Config.WithAttributes
	Caller  Caller            // set by the server
	// Credentials overrides the credentials selected by Options, which default to the node's.
	Credentials auth.Credentials
	Members     bool // if URI is a tar archive, list its members
	RefuseStale bool // fail during an outage rather than use expired metadata
}

// ReadRequest holds the arguments of [Node.Read].
type ReadRequest struct {
	URI     string
	Name    string            // relative to URI; empty if URI is the object
	Options map[string]string // see config.Config.WithAttributes
	Caller  Caller            // set by the server
	// Credentials overrides the credentials selected by Options, which default to the node's.
	Credentials auth.Credentials
	RefuseStale bool // fail during an outage rather than use expired metadata
}

// An Entry is an object, a common prefix or a tar member.
type Entry struct {
	Name       string // relative to the listed URI; prefixes end in "/"
	Size       int64  // in bytes
	ModTime    time.Time
	ETag       string
	SkipReason string // why a tar member cannot be read, if it cannot
}

// Caller identifies the client process.
type Caller struct {
	UID, GID uint32
	PID      int32
}

// Version identifies the server process.
type Version struct {
	Version string
	PID     int
}

// A RefreshResult is the result of [Node.Refresh].
type RefreshResult struct {
	Invalidated int      // metadata entries dropped
	Deferred    []string // names of the nodes that did not respond and may still serve old metadata
}
