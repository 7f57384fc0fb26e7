package writable

import (
	"context"
	"errors"
	"fmt"
	"path"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// A save is one store of the content of a node.
type save struct {
	node    *node
	content *staging.File
	of      state         // the node's state when it had this content
	target  objstore.Info // the version to replace; its ETag is empty if there is none
	// rule decides a conflict with another mount. Without one, the other mount wins.
	rule replaceRule
	// begin precedes each attempt. It notes that the attempt may succeed without a response.
	begin func() (end func())

	acceptsEqual bool // set by save
}

// save stores content, and returns the new version. It leaves the version that it has replaced in v.target. Closes,
// renames and the timer all store files through it.
func (o objectWriter) save(ctx context.Context, v *save) (objstore.Info, error) {
	if v.of.lostLease != nil {
		return objstore.Info{}, v.of.lostLease
	}
	if err := o.prepareStore(ctx, v.node, v.content, v.of); err != nil {
		return objstore.Info{}, err
	}
	defer o.announce(v.target.Key)
	v.content.Saved.Mode = v.of.chosenMode()
	v.content.Saved.FileTime = v.of.chosenTime()
	isRename := v.target.Key != v.of.key
	isInherited := v.node.inherited && v.of.onlyGrew() // its staging file has lost the flag
	v.content.Saved.KeepsKey = (v.content.Saved.KeepsKey || isInherited) && !isRename
	if v.of.isJoinable() && !isRename {
		return o.saveAppends(ctx, v)
	}
	// If the name must be new, a version with the same content is a rival's, unless an earlier try may have made it.
	mustBeNew := v.target.ETag == "" && (v.of.creation != creationPlain || isRename) && v.rule == nil
	v.acceptsEqual = !mustBeNew || v.of.Storing
	return o.replace(ctx, &v.target, v.rule, func() (objstore.Info, error) {
		earlier := o.nodes.state(v.node).Attempt
		defer v.begin()()
		return o.put(ctx, v, earlier)
	})
}

// recordStore records that n was stored as the object info. changes is the value of state.Changes for the stored
// content, and replaced is the version that the store overwrote.
func (o objectWriter) recordStore(n *node, changes uint64, info, replaced objstore.Info) {
	if s := o.nodes.state(n); s.isTorn() {
		o.noteTorn(s)
	}
	o.endClaim(n, claimLinger)
	o.nodes.update(n, func(s *state) {
		s.key = info.Key
		s.Log = s.Log && o.mayBeLog(s.key) // it may have been renamed
		s.adopt(info)
		if s.version.isObject() {
			attach(s)
		}
		s.creation = creationPlain
		s.OriginTime = max(info.ModTime.UnixNano(), time.Now().UnixNano())
		if s.Changes == changes {
			s.become(contentStored)
		}
		if s.rewrittenAt <= changes {
			s.edit = max(s.edit, editExtended)
		}
		s.copiedVersion = version{}
		s.gapless = 0
		s.Storing = false
		s.StoredAt = time.Now().UnixNano()
		if s.Awaited <= changes {
			s.Awaited = 0
		}
	})
	n.overdue.Store(nil)
	o.nodes.lost.Remove(info.Key)
	o.nodes.replaced.Remove(info.Key)
	if versionOf(replaced.ETag).isObject() && replaced.ETag != info.ETag {
		o.cfg.Backend.Removed(replaced)
	}
}

// put replaces v.target with v.content. Finding another version at the key is a conflict, unless that version has the
// same content, has the content of the earlier attempt, or is the late upload of a killed writer.
func (o objectWriter) put(ctx context.Context, v *save, earlier attempt) (info objstore.Info, err error) {
	err = v.content.Upload(func() error {
		info, err = o.write(ctx, v.content, v.target)
		if errors.Is(err, objstore.ErrChanged) && !errors.Is(err, errNoParent) {
			info, err = o.resolveConflict(ctx, v, earlier, err)
		}
		return err
	})
	return info, err
}

// write makes one conditional write.
func (o objectWriter) write(ctx context.Context, content *staging.File, target objstore.Info) (objstore.Info, error) {
	switch versionOf(target.ETag).kind {
	case versionStored:
	case versionJoined, versionClaimed:
		return objstore.Info{}, objstore.ErrChanged
	case versionNone:
		if err := o.checkParent(ctx, target.Key); err != nil {
			return objstore.Info{}, fmt.Errorf("directory of %q: %w", target.Key, err)
		}
		parent := o.nodes.confirmationOf(path.Dir(target.Key))
		info, err := o.cfg.Backend.Store(ctx, content, target.Key, "")
		if err == nil {
			err = o.checkNotStranded(ctx, target.Key, parent)
		}
		return info, err
	}
	return o.cfg.Backend.Store(ctx, content, target.Key, target.ETag)
}

// resolveConflict returns conflict unless the object at the key of target is one that put accepts.
func (o objectWriter) resolveConflict(
	ctx context.Context, v *save, earlier attempt, conflict error,
) (objstore.Info, error) {
	content := v.content
	target := v.target
	found, err := o.findObject(ctx, target.Key)
	if err != nil {
		return objstore.Info{}, err
	}
	isEarlier, err := found.isResultOf(earlier)
	if err != nil {
		return objstore.Info{}, err
	}
	if isEarlier {
		return o.cfg.Backend.Store(ctx, content, target.Key, found.ETag)
	}
	if found.ETag == "" && target.ETag == "" && o.cfg.Bucket.IsObjectStore() { // nobody has won
		return objstore.Info{}, fmt.Errorf("the origin refuses to create %q (if versioning is new, mount again): %w",
			target.Key, objstore.ErrInvalid)
	}
	if found.ETag == "" {
		return objstore.Info{}, conflict
	}
	if v.acceptsEqual && found.Size == content.Size() && found.LinkTarget == "" {
		want, wantErr := checksumOf(content)
		got, gotErr := found.checksum()
		if err := errors.Join(wantErr, gotErr); err != nil || got == want {
			return found.Info, err
		}
	}
	isLate, err := o.displaceLate(ctx, found)
	switch {
	case isLate:
		return o.cfg.Backend.Store(ctx, content, target.Key, found.ETag)
	case isTemporary(ctx, err):
		return objstore.Info{}, err
	}
	return objstore.Info{}, conflict
}

func (o objectWriter) checkAttempt(ctx context.Context, n *node) error {
	s := o.nodes.state(n)
	if s.Attempt == (attempt{}) || !s.unsaved() {
		return nil
	}
	found, err := o.findObject(ctx, s.key)
	if err != nil {
		return err
	}
	succeeded, err := found.isResultOf(s.Attempt)
	if succeeded {
		o.nodes.update(n, func(s *state) { s.adopt(found.Info) })
	}
	return err
}

// A replaceRule reports whether a store that conflicted with the version current may overwrite it. took is the time
// spent on the store and on looking up current.
type replaceRule func(current objstore.Info, took time.Duration) bool

// replace calls store, which overwrites target. If another mount has changed that name first, and a rule that is
// not nil allows it, replace updates target and tries again.
func (o objectWriter) replace(
	ctx context.Context, target *objstore.Info, rule replaceRule, store func() (objstore.Info, error),
) (objstore.Info, error) {
	for losses := 0; ; losses++ {
		start := time.Now()
		info, err := store()
		if rule == nil || !errors.Is(err, objstore.ErrChanged) || errors.Is(err, errNoParent) {
			return info, err
		}
		var pause time.Duration
		if losses > 0 {
			pause = racePause(losses - 1)
			_ = backoff.Sleep(ctx, pause) // the next request reports the end of ctx
		}
		current, findErr := o.findObject(ctx, target.Key)
		current.Key = target.Key
		if findErr != nil {
			return info, findErr
		}
		if o.cfg.sameVersion(current.ETag, target.ETag) {
			if errors.Is(err, ErrPendingChange) {
				continue // the other mount has stored the same content
			}
			return info, err // the conflict was not about target
		}
		if !rule(current.Info, time.Since(start)-pause) {
			return info, err
		}
		*target = current.Info
	}
}
