package namespace

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Grants remembers which small objects each identity has been allowed to read by the origin. It is safe for concurrent
// use.
type Grants interface {
	// Has reports whether the origin has let identity read obj. If in doubt, it returns false.
	Has(ctx context.Context, identity chunk.Identity, obj chunk.Object) bool
	// Use is like Has, but is for callers that will allow a read based on the result. For a sample of the calls, it
	// also verifies the permission with the origin.
	Use(ctx context.Context, identity chunk.Identity, obj chunk.Object) bool
	// Denied records that the origin has just denied identity access to obj.
	Denied(ctx context.Context, identity chunk.Identity, obj chunk.Object)
}

// CheckOpen verifies that a file's metadata is fresh enough for an open, and that the mount is authorized to read the
// file. It returns ErrStale if the file has been replaced.
//
// fetch, if not nil, downloads the file's data. CheckOpen may call it for a small file that is not yet authorized. If
// the download sends a GET request that succeeds, that proves the permission, and no HEAD request is needed.
func (ns *Namespace) CheckOpen(ctx context.Context, id uint64, fetch func(context.Context)) error {
	file, err := ns.ref(id)
	if err != nil {
		return err
	}
	if file.dir.Current(file.index) != file.index {
		return ErrStale
	}
	ctx, cancel := ns.src.withTimeout(ctx)
	defer cancel()
	ns.src.Notices.Update(ctx)
	name := string(file.view().Name)
	var current result
	if ns.src.authTTL() == 0 || ns.isGranted(ctx, file, fetch) {
		current, err = ns.resolver.lookup(ctx, file.dir, name)
	} else {
		current, err = ns.authorizeAtOrigin(ctx, file, name)
	}
	switch {
	case err != nil:
		return err
	case current.missing():
		if err := ns.src.reveal(ctx, stateOf(file.dir), current); err != nil {
			return err
		}
		return fmt.Errorf("open %q: %w", name, objstore.ErrNotExist)
	case current.ref != file, file.view().NoETag:
		return ErrStale
	}
	ns.spot.opened(file)
	ns.renewer.opened(file)
	return ns.src.revealBatch(ctx, stateOf(file.dir), file.index)
}

// Revalidate asks the origin for the current version of a file, which the next lookup then finds. It returns the
// origin's error, or [ErrStale] for an unknown node.
func (ns *Namespace) Revalidate(ctx context.Context, id uint64) error {
	file, err := ns.ref(id)
	if err != nil {
		return err
	}
	ctx, cancel := ns.src.withTimeout(ctx)
	defer cancel()
	_, err = ns.resolver.fetch(ctx, file.dir, string(file.view().Name), 0)
	return err
}

// TryOpen reports whether CheckOpen would succeed without blocking.
func (ns *Namespace) TryOpen(id uint64) bool {
	file, err := ns.ref(id)
	if err != nil || ns.src.authTTL() > 0 {
		return false
	}
	current, ok := ns.tryResolve(file.dir, string(file.view().Name))
	if !ok || current.ref != file || inBatch(file) {
		return false
	}
	ns.renewer.opened(file)
	return true
}

// authorizeAhead sends the HEAD request that the open of a file will need, if any. The open reports its error.
func (ns *Namespace) authorizeAhead(ctx context.Context, id uint64) {
	file, err := ns.ref(id)
	s := ns.src
	if err != nil || s.authTTL() == 0 || s.maxAge.file == 0 || s.acceptsGrant(file) {
		return
	}
	_, _, _ = s.head(ctx, s.object(file).Key, min(s.maxAge.file, s.authTTL()), anyStale)
}

// Authorize verifies that the mount may read a file. If Config.AuthTTL requires authorization, it calls
// [Namespace.CheckOpen] and returns its error. Otherwise it returns nil.
func (ns *Namespace) Authorize(ctx context.Context, id uint64) error {
	if ns.src.authTTL() == 0 {
		return nil
	}
	return ns.CheckOpen(ctx, id, nil)
}

// acceptsGrant reports whether a grant can authorize the open of a file. A snapshot does not ask the origin about
// an empty file, so a spot check of one would prove nothing.
func (s *source) acceptsGrant(file ref) bool {
	if s.Grants == nil || s.maxAge.file == 0 {
		return false
	}
	v := file.view()
	return v.Size <= objstore.SmallObjectBytes && !v.NoETag && (v.Size > 0 || !s.Snapshot)
}

// isGranted reports whether a grant authorizes the open of a file. See [Namespace.CheckOpen] for fetch.
func (ns *Namespace) isGranted(ctx context.Context, file ref, fetch func(context.Context)) bool {
	s := ns.src
	if !s.acceptsGrant(file) {
		return false
	}
	identity := s.Identity()
	ttl := s.authTTL()
	if !ns.spot.passedWithin(identity, ttl) || !ns.isDirAllowed(identity, file) {
		return false
	}
	obj := s.object(file)
	if s.Grants.Use(ctx, identity, obj) {
		return true
	}
	if fetch == nil || obj.Size == 0 {
		return false
	}
	fetch(ctx)
	return s.Grants.Use(ctx, identity, obj)
}

// isDirAllowed reports whether the origin has recently let identity read a file beside this one. If that is about to
// expire, it asks about this file in the background.
func (ns *Namespace) isDirAllowed(identity chunk.Identity, file ref) bool {
	s := ns.src
	at, ok, renew := s.prefixes.use(identity, file.dir.Prefix, s.authTTL())
	if ok && s.OutageAuthTTL > 0 { // the check may be that of a sibling
		s.outagePrefixes.pass(identity, file.dir.Prefix, s.OutageAuthTTL, at)
	}
	if !renew || s.originDown() {
		return ok
	}
	s.tasks.Go(func() {
		ctx, cancel := s.withTimeout(s.tasks.ctx)
		defer cancel()
		start := time.Now()
		err := dirlog.CatchFault(func() error { return ns.spot.check(ctx, file) })
		if err == nil && identity == s.Identity() {
			s.allowDir(identity, file.dir.Prefix, start)
		}
	})
	return true
}

// allowDir records that the origin let identity read a file in the directory prefix at the given time.
func (s *source) allowDir(identity chunk.Identity, prefix string, at time.Time) {
	s.prefixes.pass(identity, prefix, s.authTTL(), at)
	if s.OutageAuthTTL > 0 {
		s.outagePrefixes.pass(identity, prefix, s.OutageAuthTTL, at)
	}
}

// authorizeAtOrigin returns the result of a recent HEAD request for a file. A listing, an expired entry
// or a response about another version does not show that the object is readable.
func (ns *Namespace) authorizeAtOrigin(ctx context.Context, file ref, name string) (result, error) {
	s := ns.src
	head := func(ctx context.Context) (result, error) {
		for _, maxAge := range []time.Duration{min(s.maxAge.file, s.authTTL()), 0} {
			identity := s.Identity()
			current, err := ns.resolver.fetch(ctx, file.dir, name, maxAge)
			if err == nil && current.ref == file && current.confirmed && s.acceptsGrant(file) {
				s.allowDir(identity, file.dir.Prefix, current.at)
			}
			if err != nil || current.ref != file || current.confirmed {
				return current, err
			}
		}
		return result{}, ErrStale
	}
	// A file that was opened with a grant has no HEAD response that Metadata could serve during an outage.
	grantedInOutage := func(ctx context.Context) bool {
		identity := s.Identity()
		return ns.spot.passedWithin(identity, s.OutageAuthTTL) &&
			s.outagePrefixes.passedWithin(identity, file.dir.Prefix, s.OutageAuthTTL) &&
			s.Grants.Has(ctx, identity, s.object(file))
	}
	if !s.acceptsGrant(file) || !grantedInOutage(ctx) || !s.resultUsableInOutage(result{ref: file}) {
		return head(ctx)
	}
	current, fresh, err := s.withFallback(ctx, grantedInOutage, head)
	if !fresh {
		return result{ref: file}, nil
	}
	return current, err
}

// reportDenial passes the error of a HEAD request for a file to Config.Grants, if it is a denial.
func (s *source) reportDenial(ctx context.Context, file ref, err error) {
	if s.Grants != nil && errors.Is(err, objstore.ErrPermission) {
		s.Grants.Denied(ctx, s.Identity(), s.object(file))
	}
}

// noteRejection voids the last spot check if err shows that the origin no longer accepts the credentials. The grants
// stay, because other nodes may have valid tokens for the same identity.
func (s *source) noteRejection(err error) {
	if errors.Is(err, objstore.ErrCredentials) && objstore.IsRefusal(err) {
		s.rejected.Store(new(time.Now()))
	}
}
