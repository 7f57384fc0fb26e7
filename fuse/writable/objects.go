package writable

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// An objectWriter stores and deletes the objects of nodes.
type objectWriter struct{ *core }

// recordStore records that n was stored as the object info. changes is the value of state.Changes for the stored
// content, and replaced is the version that the store overwrote.
func (o objectWriter) recordStore(n *node, changes uint64, info, replaced objstore.Info) {
	if s := o.nodes.state(n); s.Torn {
		o.noteTorn(s)
	}
	o.nodes.update(n, func(s *state) {
		s.key = info.Key
		s.Log = s.Log && o.mayBeLog(s.key) // it may have been renamed
		s.adopt(info)
		s.Attached = true
		s.Dirty = s.Changes != changes
		s.Killed = s.Killed && s.Dirty
		s.Torn = s.Torn && s.Dirty
		s.Appended = s.rewrittenAt <= changes
		s.copiedVersion = ""
		s.Storing = false
		s.StoredAt = time.Now().UnixNano()
		if s.Awaited <= changes {
			s.Awaited = 0
		}
	})
	n.overdue.Store(nil)
	o.nodes.lost.Remove(info.Key)
	o.nodes.replaced.Remove(info.Key)
	if replaced.ETag != "" && replaced.ETag != info.ETag {
		o.cfg.Backend.Removed(replaced)
	}
}

// put replaces target with content. Finding another version at the key is a conflict, unless that version has the same
// content, has the content of the earlier attempt, or is the late upload of a killed writer.
func (o objectWriter) put(
	ctx context.Context, content *staging.File, target objstore.Info, earlier attempt,
) (info objstore.Info, err error) {
	err = content.Upload(func() error {
		if target.ETag == "" {
			if err := o.checkParent(ctx, target.Key); err != nil {
				return fmt.Errorf("directory of %q: %w", target.Key, err)
			}
		}
		info, err = o.cfg.Backend.Store(ctx, content, target.Key, target.ETag)
		if errors.Is(err, objstore.ErrChanged) {
			info, err = o.resolveConflict(ctx, content, target, earlier, err)
		}
		return err
	})
	return info, err
}

// resolveConflict returns conflict unless the object at the key of target is one that put accepts.
func (o objectWriter) resolveConflict(
	ctx context.Context, content *staging.File, target objstore.Info, earlier attempt, conflict error,
) (objstore.Info, error) {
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
	if found.Size == content.Size() && found.LinkTarget == "" {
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

func (o objectWriter) findObject(ctx context.Context, key string) (foundObject, error) {
	info, _, err := o.cfg.Metadata.Head(ctx, o.origin.query(), key)
	if errors.Is(err, objstore.ErrNotExist) {
		return foundObject{}, nil
	}
	info.Key = key
	read := func() (checksum, error) {
		hash := sha256.New()
		err := o.readObject(ctx, info, func(data []byte, _ int64) error {
			_, err := hash.Write(data)
			return err
		})
		return checksum(hash.Sum(nil)), err
	}
	return foundObject{info, sync.OnceValues(read)}, err
}

// readObject passes the content of a version to write, in order.
func (o objectWriter) readObject(ctx context.Context, info objstore.Info, write func([]byte, int64) error) error {
	object := file{&node{state: state{key: info.Key}}, o.core}
	object.state.adopt(info)
	return object.copyStored(ctx, info.Size, write)
}

// download returns a staging file with the content of a version, which the caller must close.
func (o objectWriter) download(ctx context.Context, version objstore.Info) (*staging.File, error) {
	staged, err := o.cfg.Backend.Create()
	if err != nil {
		return nil, err
	}
	err = o.readObject(ctx, version, func(data []byte, off int64) error { return staged.Write(ctx, data, off) })
	if err != nil {
		staged.Close()
		return nil, err
	}
	return staged, nil
}

// removeFrom makes a change that removes an entry from a directory. It first creates the
// directory's marker, without which the directory would vanish with its last entry.
func (o objectWriter) removeFrom(ctx context.Context, parent uint64, change func(objstore.Namespace) error) error {
	return o.origin.modify(func(w objstore.Namespace) error {
		n := o.nodes.get(parent)
		if n == nil || ctx.Err() != nil { // the caller has left, so the kernel may have forgotten the directory
			return context.Canceled
		}
		if s := o.nodes.state(n); !s.Marked && o.cfg.Bucket.IsObjectStore() {
			if err := w.MakeDir(ctx, s.key+"/"); err != nil {
				return err
			}
			o.nodes.update(n, func(s *state) { s.Marked = true })
		}
		return change(w)
	})
}

// deleteObject calls remove for the stored object of s, if it has one.
func (o objectWriter) deleteObject(
	ctx context.Context, parent uint64, s state, remove func(objstore.Namespace) error,
) error {
	if s.version == "" {
		return nil
	}
	err := o.removeFrom(ctx, parent, remove)
	if err == nil {
		o.cfg.Backend.Removed(s.info())
	}
	return err
}

// unlinkObject deletes an object in the fastest way. Unlink removes a name whatever its content, so it
// omits the condition where that costs a round trip.
func (o objectWriter) unlinkObject(
	ctx context.Context, w objstore.Namespace, object objstore.Info, thread uint32,
) error {
	unlinker, ok := w.(Unlinker)
	switch {
	case ok:
		caller, _ := process.ID(thread) // 0 if the daemon cannot see it
		return unlinker.Unlink(ctx, object, caller)
	case o.cfg.Bucket.IsObjectStore():
		return w.Delete(ctx, object.Key, "")
	}
	return w.Delete(ctx, object.Key, object.ETag)
}
