package writable

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// If a file's changes are appends and another mount has stored a version meanwhile, the mount joins the two: it adds
// its new bytes to the end of that version. The node keeps its own content, in which state.StoredSize marks the bytes
// that have reached the origin. See "Appends" in docs/design/writes.md.

// A doubt describes attempts to append whose outcome is unknown. The zero value describes none.
type doubt struct {
	At    int64    // where they have put the new bytes
	Bytes [2]int64 // how many the latest and the first of them have added
	// IsReplaced means that the key had another writer's version after the attempts. If they succeeded, that writer
	// has appended more.
	IsReplaced bool
}

// isAppendable is the conflict rule of appends.
func isAppendable(current objstore.Info, _ time.Duration) bool {
	return current.ETag != "" && current.LinkTarget == ""
}

// saveAppends is like save for changes that only append. Equal content does not count as success here, because two
// mounts can append the same line.
func (o objectWriter) saveAppends(ctx context.Context, v *save) (objstore.Info, error) {
	s := o.nodes.state(v.node)
	if s.version.kind == versionJoined || s.Doubt != (doubt{}) {
		found, err := o.findObject(ctx, s.key)
		if err != nil {
			return objstore.Info{}, err
		}
		if !o.cfg.hasVersion(s, found.ETag) {
			if !isAppendable(found.Info, 0) {
				return objstore.Info{}, objstore.ErrChanged
			}
			v.target = found.Info
		}
	}
	return o.replace(ctx, &v.target, isAppendable, func() (objstore.Info, error) {
		defer v.begin()()
		if o.cfg.sameVersion(v.target.ETag, o.nodes.state(v.node).version.tag()) {
			return o.attemptAppend(ctx, v, v.content)
		}
		return o.join(ctx, v)
	})
}

// join adds the new bytes of v to the end of v.target.
func (o objectWriter) join(ctx context.Context, v *save) (objstore.Info, error) {
	result := objstore.Info{Key: v.target.Key, ETag: joinedTag, Size: v.content.Size()}
	if result.Size+v.target.Size == 0 { // two mounts have created the file
		return v.target, nil
	}
	if o.nodes.state(v.node).StoredSize == result.Size {
		return result, nil
	}
	joined, err := o.download(ctx, v.target)
	if errors.Is(err, objstore.ErrNotExist) {
		err = objstore.ErrChanged
	}
	if err != nil {
		return objstore.Info{}, err
	}
	defer joined.Close()
	if err := o.resolveDoubt(v, joined); err != nil {
		return objstore.Info{}, err
	}
	s := o.nodes.state(v.node)
	isOwn := s.version.tag() == v.target.ETag
	switch {
	case s.StoredSize == result.Size && isOwn:
		return v.target, nil
	case s.StoredSize == result.Size:
		return result, nil
	case isOwn:
		return o.attemptAppend(ctx, v, v.content)
	}
	added := io.NewSectionReader(v.content, s.StoredSize, result.Size-s.StoredSize)
	if _, err := io.Copy(stagingAppender{ctx, joined}, added); err != nil {
		return objstore.Info{}, err
	}
	joined.IsLog = v.content.IsLog
	joined.Saved = v.content.Saved
	joined.Saved.KeepsKey = true
	_, err = o.attemptAppend(ctx, v, joined)
	return result, err
}

// attemptAppend replaces v.target with content, which is that version followed by the new bytes.
func (o objectWriter) attemptAppend(
	ctx context.Context, v *save, content *staging.File,
) (info objstore.Info, err error) {
	earlier := o.nodes.state(v.node).Doubt
	added := content.Size() - v.target.Size
	attempted := doubt{At: v.target.Size, Bytes: [2]int64{added, added}}
	if earlier != (doubt{}) { // the key still has the same version, but that request may yet arrive
		attempted.Bytes[1] = earlier.Bytes[1]
	}
	o.nodes.update(v.node, func(s *state) { s.Doubt = attempted })
	err = content.Upload(func() error {
		info, err = o.write(ctx, content, v.target)
		return err
	})
	if errors.Is(err, objstore.ErrChanged) {
		o.nodes.update(v.node, func(s *state) {
			s.Storing = false
			s.Attempt = attempt{}
			s.Doubt.IsReplaced = earlier == doubt{}
			if !errors.Is(err, objstore.ErrMaybeStored) {
				s.Doubt = earlier
			}
		})
	}
	return info, err
}

// resolveDoubt counts the bytes of v as stored that an earlier attempt has put in current, the content of v.target.
func (o objectWriter) resolveDoubt(v *save, current *staging.File) error {
	s := o.nodes.state(v.node)
	d := s.Doubt
	for _, n := range d.Bytes {
		end := d.At + n
		if n == 0 || end > current.Size() || (d.IsReplaced && end == current.Size()) {
			continue
		}
		isThere, err := haveSameBytes(io.NewSectionReader(current, d.At, n),
			io.NewSectionReader(v.content, s.StoredSize, n))
		if err != nil {
			return err
		}
		if !isThere {
			continue
		}
		stored := objstore.Info{ETag: joinedTag, Size: s.StoredSize + n}
		if s.version.kind != versionJoined && stored.Size == current.Size() {
			stored.ETag = v.target.ETag
		}
		o.nodes.update(v.node, func(s *state) { s.adopt(stored) })
		return nil
	}
	o.nodes.update(v.node, func(s *state) { s.Doubt = doubt{} })
	return nil
}

// followJoined applies the rename or removal of key to the open files at or below it that have been joined. Their
// content differs from the object's, so the name has passed to another node.
func (c *core) followJoined(key string, change func(*state)) {
	for _, n := range c.nodes.beingWritten() {
		c.nodes.update(n, func(s *state) {
			if s.version.kind == versionJoined && !s.isAttached() && !s.isUnlinked() && isWithin(s.key, key) {
				change(s)
			}
		})
	}
}

func haveSameBytes(a, b *io.SectionReader) (bool, error) {
	sumA, errA := checksumOfSection(a)
	sumB, errB := checksumOfSection(b)
	return sumA == sumB, errors.Join(errA, errB)
}

// A stagingAppender is an [io.Writer] that adds to the end of a file.
type stagingAppender struct {
	ctx  context.Context
	file *staging.File
}

func (a stagingAppender) Write(p []byte) (int, error) {
	if err := a.file.Write(a.ctx, p, a.file.Size()); err != nil {
		return 0, err
	}
	return len(p), nil
}
