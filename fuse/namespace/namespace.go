// Package namespace presents a bucket prefix as a tree of nodes with stable IDs.
//
// A file node is one version of one object, so its attributes never change. A
// directory keeps its ID for as long as it exists, unless [Namespace.Reclaim] finds
// that the kernel has forgotten it. The package records entries in
// a [dirlog.Store], revalidates them according to a [Consistency] policy, and
// renews those in use. Entries that were valid when an outage began stay usable. In [ModeAuto] and [ModeOpen], once it
// has shown a change, it never answers with an earlier state of the bucket. It does not depend on FUSE.
package namespace

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// RootID is the node ID of the root directory.
const RootID = dirlog.RootID

// ErrStale means that a node has been deleted or replaced, or is unknown. The caller should look up the name again.
var ErrStale = fmt.Errorf("stale node: %w", objstore.ErrChanged)

// Config configures a Namespace. Only Origin, Notices, Grants, the functions and the accounts may be nil.
type Config struct {
	Bucket      objstore.Bucket
	Rules       tree.Rules
	Metadata    objstore.Metadata
	Snapshot    bool // Metadata reads a manifest instead of the origin
	Store       *dirlog.Store
	Consistency Consistency
	// Origin reports whether the origin is down. If it is nil, the origin is assumed to be up.
	Origin objstore.OriginState
	// MaxStale is the maximum age of the expired entries that the mount may serve from Store during an outage.
	MaxStale time.Duration
	// Pinned reports whether a pin covers a key or prefix. An outage lifts the age limits of its entries.
	Pinned func(key string) bool
	// Notices is used only in ModeAuto.
	Notices Notices
	// HasOpenFiles reports whether a program has a file open. The mount then counts as in use, and renews metadata.
	HasOpenFiles func() bool
	// OutageAuthTTL, if positive, replaces AuthTTL during an outage. The source in the Metadata field must be
	// configured with the same limit.
	OutageAuthTTL time.Duration
	// Grants, if set, lets the mount open a small file without a HEAD request if the origin has allowed the read
	// before. It is not used in ModeOpen. The mount still sends HEAD requests for a sample of the opened files, called
	// spot checks. It relies on Grants only if a spot check with the current Identity has succeeded within AuthTTL.
	Grants   Grants
	Identity func() chunk.Identity
	// AuthTTL returns how long a successful HEAD request authorizes opens of its file. If the result is not positive,
	// opens need no authorization.
	AuthTTL  func() time.Duration
	Timeout  time.Duration   // for all metadata requests of one call
	Missing  *budget.Account // memory for cached missing names
	Hints    *budget.Account // memory for skipped keys
	Listings *budget.Account // memory for listings in progress
	Stats    *Stats
	Logger   *slog.Logger
}

// Stats holds the counters of a Namespace.
type Stats struct {
	Skipped   atomic.Int64 // keys that are not valid paths
	ListPages atomic.Int64 // calls to Metadata.List
	Heads     atomic.Int64 // calls to Metadata.Head
}

// A Node is a file or directory.
type Node struct {
	ID      uint64
	Kind    tree.Kind
	Size    int64 // in bytes; 0 for directories
	ModTime time.Time
	// NeedsTime is set for a directory whose ModTime is provisional; see [Namespace.StatWithTime].
	NeedsTime bool
}

// An Entry is the result of a lookup. Its ID is 0 if the name does not exist. Check [Entry.Stale] before using it.
type Entry struct {
	Node
	TTL time.Duration // how long the caller may cache the result, from 0 to Forever
}

// Stale reports whether the node was reclaimed during the lookup, which must then be repeated.
func (e Entry) Stale() bool { return e.ID != 0 && e.Kind != tree.File && e.Kind != tree.Dir }

// A DirEntry is an entry of a listing.
type DirEntry struct {
	Entry
	Name string
	Next uint32 // position after this entry; remains valid across restarts
}

// A Namespace is the directory tree of one mount. It is safe for concurrent use.
type Namespace struct {
	src      *source
	lister   *lister
	resolver *resolver
	walker   *walker
	renewer  *renewer
	spot     *spotChecker
}

// New returns a Namespace. The caller must close it before closing cfg.Store.
func New(cfg Config) *Namespace {
	src := newSource(cfg)
	renewer := newRenewer(src)
	l := newLister(src, renewer)
	w := newWalker(src, l)
	renewer.walker = w
	r := &resolver{src: src, lister: l, walker: w, renewer: renewer}
	return &Namespace{src: src, lister: l, resolver: r, walker: w, renewer: renewer, spot: &spotChecker{src: src}}
}

// Close cancels background requests and waits for them.
func (ns *Namespace) Close() {
	ns.src.tasks.stop()
	ns.src.Missing.Set(0)
	ns.src.Hints.Set(0)
}

// A ref identifies a record in the directory log.
type ref struct {
	dir   *dirlog.Dir
	index uint32
}

func (r ref) view() dirlog.View { return r.dir.View(r.index, false) }

// A result is the internal form of an Entry. Its dir is nil if the name does not exist.
type result struct {
	ref
	ttl time.Duration // negative if expired
	// confirmed is set if the response that led to this result describes this very version. A cached response
	// may describe an earlier one.
	confirmed bool
	at        time.Time // of that response
}

func (r result) missing() bool { return r.dir == nil }

func (ns *Namespace) ref(id uint64) (ref, error) {
	d, index := ns.src.Store.Owner(id)
	if d == nil || d.View(index, false).Deleted {
		return ref{}, ErrStale
	}
	return ref{d, index}, nil
}

func (ns *Namespace) dir(id uint64) (*dirlog.Dir, error) {
	if d := ns.src.Store.Known(id); d != nil {
		return d, nil
	}
	r, err := ns.ref(id)
	if err != nil {
		return nil, err
	}
	return ns.src.subdir(r)
}

func (ns *Namespace) entry(r result) Entry {
	e := Entry{TTL: min(max(r.ttl, 0), Forever)}
	if r.missing() {
		return e
	}
	e.TTL = ns.src.changes.limitTTL(r.ref, e.TTL)
	ns.src.Store.Use(r.dir.NodeID(r.index))
	v := r.view()
	e.Node = Node{ID: r.dir.NodeID(r.index), Kind: v.Kind, ModTime: time.Unix(0, v.ModTime)}
	if v.Kind == tree.File {
		e.Size = v.Size
	}
	if v.ModTime == 0 {
		e.ModTime = ns.src.Store.Created()
	}
	if v.Kind == tree.Dir {
		modTime, needed := ns.lister.cachedTime(r.ref)
		e.NeedsTime = needed
		if !modTime.IsZero() {
			e.ModTime = modTime
		}
	}
	return e
}

// Stat returns the attributes of a node. It does not block. It returns [ErrStale] for an unknown or
// deleted node.
func (ns *Namespace) Stat(id uint64) (Node, error) {
	if id == RootID {
		return Node{ID: id, Kind: tree.Dir, ModTime: ns.src.Store.Created()}, nil
	}
	r, err := ns.ref(id)
	return ns.entry(result{ref: r}).Node, err
}

// Parent returns the ID of a node's directory. The root is its own parent.
func (ns *Namespace) Parent(id uint64) uint64 {
	r, err := ns.ref(id)
	if err != nil {
		return RootID
	}
	return r.dir.ID
}

// DirKey returns the key prefix of a directory. It returns [ErrStale] for an unknown or deleted node.
func (ns *Namespace) DirKey(id uint64) (string, error) {
	d, err := ns.dir(id)
	if err != nil {
		return "", err
	}
	return d.Prefix, nil
}

// TryLookup is like Lookup but returns false instead of blocking.
func (ns *Namespace) TryLookup(parent uint64, name string) (Entry, bool) {
	d := ns.src.Store.Known(parent)
	if d == nil {
		return Entry{}, false
	}
	r, ok := ns.tryResolve(d, name)
	if !ok {
		return Entry{}, false
	}
	if r.missing() {
		ns.src.samples.noteMissing(d, name)
	}
	ns.renewer.hit(r)
	return ns.entry(r), true
}

// tryResolve returns the result for name if a program may get it at once.
func (ns *Namespace) tryResolve(d *dirlog.Dir, name string) (result, bool) {
	if !ns.src.Notices.IsCurrent() {
		return result{}, false
	}
	r, ok := ns.resolver.cached(d, name)
	if ok && r.missing() {
		ok = ns.expiredAbove(d) == nil
	}
	return r, ok && !ns.src.hides(stateOf(d), r)
}

// Lookup resolves name in a directory.
//
// A known directory remains visible until the origin confirms its deletion, because the kernel detaches all mounts
// below a directory whose lookup fails. Operations on the directory's contents report origin errors instead. For a
// missing name, Lookup returns an Entry with ID 0. It returns [ErrStale] if the parent is gone, and the origin's error
// if it cannot resolve the name.
func (ns *Namespace) Lookup(ctx context.Context, parent uint64, name string) (Entry, error) {
	d, err := ns.dir(parent)
	if err != nil {
		return Entry{}, err
	}
	ctx, cancel := ns.src.withTimeout(ctx)
	defer cancel()
	ns.src.Notices.Update(ctx)
	if r, ok := ns.resolver.cached(d, name); ok {
		ns.renewer.hit(r)
	}
	r, err := ns.lookup(ctx, d, name)
	if err == nil && r.missing() {
		err = ns.checkPath(ctx, d)
	}
	if err == nil {
		ns.renewer.fetched(r)
		err = ns.src.reveal(ctx, stateOf(d), r)
	}
	if err != nil {
		return Entry{}, err
	}
	if r.missing() {
		ns.src.samples.noteMissing(d, name)
	}
	return ns.entry(r), nil
}

func (ns *Namespace) lookup(ctx context.Context, d *dirlog.Dir, name string) (result, error) {
	last, ok := findDir(d, name)
	if !ok {
		return ns.resolver.lookup(ctx, d, name)
	}
	// The fallback keeps each component of a path from using up a whole timeout.
	always := func(context.Context) bool { return true }
	r, fresh, err := ns.src.withFallback(ctx, always, func(ctx context.Context) (result, error) {
		return ns.resolver.lookup(ctx, d, name)
	})
	switch {
	case errors.Is(err, objstore.ErrNotExist), errors.Is(err, objstore.ErrNoBucket), errors.Is(err, ErrStale):
		return result{}, err
	case err != nil || !fresh:
		return result{ref: last}, nil
	}
	return r, nil
}

// A Cursor holds the state that WaitDir and ReadDir keep while a program reads through a directory. The position is
// passed separately. The zero value can be used at any position. A Cursor is safe for concurrent use.
type Cursor struct {
	notBefore atomic.Pointer[time.Time] // see reader
}

// readerOf returns the pass of c over a directory. If restart is set, it begins now.
func (ns *Namespace) readerOf(c *Cursor, id uint64, restart bool) (reader, error) {
	log, err := ns.dir(id)
	if err != nil {
		return reader{}, err
	}
	d := stateOf(log)
	if restart || c.notBefore.Load() == nil {
		notBefore := ns.src.changes.current().at
		if restart {
			notBefore = later(notBefore, ns.src.listingFloor(d))
		}
		c.notBefore.Store(&notBefore)
	}
	return reader{d, *c.notBefore.Load()}, nil
}

// WaitDir blocks until ReadDir can return the entry at pos or the end of the
// directory. At position 0 it begins a new pass, and revalidates an expired listing. It returns [ErrStale] for an
// unknown or deleted node, and otherwise the error of the listing or of ctx.
func (ns *Namespace) WaitDir(ctx context.Context, c *Cursor, id uint64, pos uint32) error {
	if pos == 0 {
		ns.src.Notices.Update(ctx)
	}
	r, err := ns.readerOf(c, id, pos == 0)
	if err != nil {
		return err
	}
	if err := sleepUntil(ctx, r.notBefore); err != nil { // until then, even a new listing would be too old
		return err
	}
	if pos == 0 {
		r.dir.readAt.Store(time.Now().UnixNano())
		ns.walker.read(r.dir)
	}
	return ns.lister.waitWhileListing(ctx, r, pos)
}

// ReadDir calls yield for each available entry, starting at pos, until yield returns false. It yields at least one
// entry unless pos is at the end of the directory. The caller must call WaitDir first, and yield must not use the
// Namespace. ReadDir returns the same errors as WaitDir.
func (ns *Namespace) ReadDir(ctx context.Context, c *Cursor, id uint64, pos uint32, yield func(DirEntry) bool) error {
	pass, err := ns.readerOf(c, id, false)
	if err != nil {
		return err
	}
	var yielded, stale bool
	emit := func(r result, pos uint32) bool {
		name := string(r.view().Name)
		e := ns.entry(r)
		if e.Stale() {
			stale = true
			return false
		}
		yielded = true
		return yield(DirEntry{Entry: e, Name: name, Next: pos + 1})
	}
	for {
		var end scanEnd
		pos, end = ns.lister.scan(pass, pos, emit)
		switch {
		case yielded:
			return nil
		case stale: // the name has a newer record
			stale = false
		case end == needsReveal:
			err = ns.src.reveal(ctx, pass.dir, result{ref: ref{pass.dir.log, pass.dir.log.Current(pos)}})
		case end == needsRemovals:
			err = ns.src.revealAll(ctx, pass.dir)
		case end == needsPage:
			err = ns.lister.waitWhileListing(ctx, pass, pos)
		default:
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// Object returns the object of a file without checking freshness or authorization. It returns
// [ErrStale] for an unknown or deleted node, and EISDIR for a directory.
func (ns *Namespace) Object(id uint64) (chunk.Object, error) {
	r, err := ns.ref(id)
	switch {
	case err != nil:
		return chunk.Object{}, err
	case r.view().Kind != tree.File:
		return chunk.Object{}, syscall.EISDIR
	}
	return ns.src.object(r), nil
}

// MayBeGone reports whether a file's version may no longer be readable. That is the case if the origin may have
// replaced the version and the cache may lack its data. MayBeGone returns false if the version was verified less than
// minAge ago, or if the origin is down.
func (ns *Namespace) MayBeGone(id uint64, minAge time.Duration) bool {
	r, err := ns.ref(id)
	if err != nil || ns.src.maxAge.file == 0 || !ns.src.expires() {
		return false
	}
	if remaining(r.dir.Verified(r.index), minAge) > 0 {
		return false
	}
	d := stateOf(r.dir)
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.fetched.has(r.index) && !ns.src.originDown()
}

// SetFetched records that this node has fetched data of a file, as a hint for [Namespace.MayBeGone].
func (ns *Namespace) SetFetched(id uint64) {
	r, err := ns.ref(id)
	if err != nil {
		return
	}
	d := stateOf(r.dir)
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.fetched) > r.dir.Records() { // most belong to reclaimed records
		d.fetched = nil
	}
	d.fetched.set(r.index)
}

// Changing returns the path of the latest change if programs keep seeing changes, each of which expires the mount's
// metadata. Otherwise it returns "". It does not block.
func (ns *Namespace) Changing() string {
	return strings.TrimPrefix(ns.src.changes.changingKey(), ns.src.rootPrefix)
}

// An Effort limits the origin requests that Resolve makes for unknown names.
type Effort uint8

// Effort levels.
const (
	QueryAlways     Effort = iota
	QueryIfUnlisted        // trust a complete listing of any age
	QueryNever
)

// Resolve returns the object at a clean path relative to the root, or
// [objstore.ErrNotExist] if the path does not name a file. With [QueryAlways], it also asks the origin for any
// permission that an open will need, so that the open finds the response cached.
func (ns *Namespace) Resolve(ctx context.Context, path string, effort Effort) (chunk.Object, error) {
	ctx, cancel := ns.src.withTimeout(ctx)
	defer cancel()
	node := Node{ID: RootID, Kind: tree.Dir}
	for name := range strings.SplitSeq(path, "/") {
		if node.Kind != tree.Dir {
			return chunk.Object{}, objstore.ErrNotExist
		}
		d, err := ns.dir(node.ID)
		if err != nil {
			return chunk.Object{}, err
		}
		listed := !d.Listed().IsZero()
		if _, ok := d.Find(name); !ok && (effort == QueryNever || (effort == QueryIfUnlisted && listed)) {
			return chunk.Object{}, objstore.ErrNotExist
		}
		r, err := ns.resolver.lookup(ctx, d, name)
		if err != nil {
			return chunk.Object{}, err
		}
		node = ns.entry(r).Node
	}
	if node.Kind != tree.File {
		return chunk.Object{}, objstore.ErrNotExist
	}
	if effort == QueryAlways {
		ns.authorizeAhead(ctx, node.ID)
	}
	return ns.Object(node.ID)
}
