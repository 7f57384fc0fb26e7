package writable

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
)

// Storing a killed writer's file must neither destroy the previous version nor make the next writer fail. Two kinds of
// files in UnsavedDir ensure that. See "Killed writers" in docs/design/writes.md.
const (
	previousPrefix = "previous-" // the copy of a replaced version
	latePrefix     = "late-"     // an empty file whose name identifies the content of a late upload

	// minRetention is the age below which those files do not count toward the bounds of UnsavedDir. The copies
	// of one large job would otherwise displace each other.
	minRetention = 24 * time.Hour
	// maxDailyCopies bounds the copies of one file from one day, which a crash loop would multiply. The first is
	// always among them, because the later ones may all be torn.
	maxDailyCopies = 8
	// dayLayout is the start of unsavedTimeLayout.
	dayLayout = "20060102"
)

var errNoCopy = fmt.Errorf("%w, and the previous version cannot be copied", errKilled)

// isTemporary reports whether a request that has failed is worth repeating.
func isTemporary(ctx context.Context, err error) bool {
	interrupted := err != nil && ctx.Err() != nil
	return interrupted || errors.Is(err, objstore.ErrUnavailable) ||
		errors.Is(err, objstore.ErrThrottled) || errors.Is(err, objstore.ErrCredentials)
}

// prepareStore precedes each attempt to store the content that n had in state s. After errNoCopy, the content must
// not be stored.
func (o objectWriter) prepareStore(ctx context.Context, n *node, content *staging.File, s state) error {
	if !s.isTorn() {
		return nil
	}
	err := o.keepPrevious(ctx, n)
	switch {
	case isTemporary(ctx, err):
		return err
	case err != nil:
		return fmt.Errorf("%w: %v", errNoCopy, err) // without its class, which is not that of a store
	case s.content != contentKilled || !s.Deferred:
		return nil
	}
	if err := o.announceLate(ctx, s.key, content); isTemporary(ctx, err) {
		return err
	}
	return nil // without the announcement, a successor gets an ordinary conflict
}

// keepPrevious copies the stored version of n to UnsavedDir if the changes overwrite any of its bytes. It copies each
// version only once.
func (o objectWriter) keepPrevious(ctx context.Context, n *node) error {
	s := o.nodes.state(n)
	if s.onlyGrew() || s.StoredSize == 0 || s.copiedVersion == s.version {
		return nil
	}
	to := o.previousKey(s.key)
	o.nodes.update(n, func(s *state) { s.copyKey = to })
	err := o.copyVersion(ctx, s.info(), to)
	if err == nil {
		o.nodes.update(n, func(s *state) { s.copiedVersion = s.version })
	}
	if err == nil || isTemporary(ctx, err) {
		return err
	}
	found, findErr := o.findObject(ctx, s.key)
	if findErr == nil && !o.cfg.hasVersion(s, found.ETag) {
		return nil // the version is gone, which the conditional store handles
	}
	return errors.Join(err, findErr)
}

// previousKey returns a key that ends in previous-DAY-HASH-TIME-PATH.bak. One listing thus finds the oldest copies, and
// another the copies of one file from one day. The extension keeps a search for *.json in the bucket from finding it.
func (c *core) previousKey(key string) string {
	day, rest, _ := strings.Cut(unsavedName(c.pathOf(key)), "T")
	sum := sha256.Sum256([]byte(key))
	return fmt.Sprintf("%s%s%s-%.6x-T%s.bak", c.unsavedDirOf(key), previousPrefix, day, sum, rest)
}

// copyVersion copies a stored version to a result of previousKey, and then removes old copies.
func (o objectWriter) copyVersion(ctx context.Context, version objstore.Info, to string) error {
	if version.Size > maxUnsavedBytes {
		return fmt.Errorf("the file has more than %d GiB", maxUnsavedBytes>>30)
	}
	w, sources, err := o.copyWriter(ctx, version)
	if err != nil {
		return err
	}
	_, err = copyAtOrigin(ctx, w, sources, version.Key, to)
	if err != nil && !isTemporary(ctx, err) {
		err = o.copyThroughNode(ctx, w, version, to)
	}
	if err == nil {
		o.trimCopies(ctx, w, to)
	}
	return err
}

// copyWriter returns the writer for a copy of a version that is still current, and the objects that hold the version.
func (o objectWriter) copyWriter(ctx context.Context, version objstore.Info) (objstore.Writer, []objstore.Info, error) {
	w, err := o.unsavedWriter()
	if err != nil {
		return nil, nil, err
	}
	sources, err := o.cfg.writeBehind().Locate(ctx, version)
	if err != nil {
		return nil, nil, err
	}
	w, err = encryptedLike(ctx, w, sources)
	return w, sources, err
}

// trimCopies removes the copies that exceed the bounds now that there is one at the key to.
func (o objectWriter) trimCopies(ctx context.Context, w objstore.Writer, to string) {
	dir, _ := path.Split(to)
	prefix := dir + previousPrefix
	dayAndHash, _, _ := strings.Cut(strings.TrimPrefix(to, prefix), "T")
	isLater := func(i int, _ objstore.Info) bool { return i > 0 }
	_ = o.origin.trim(ctx, w, prefix+dayAndHash, maxDailyCopies-1, math.MaxInt64, isLater) // the next copy repeats it
	// The name tells the age, because a hard link has the modification time of its source.
	oldest := prefix + time.Now().Add(-minRetention).UTC().Format(dayLayout)
	isOld := func(_ int, file objstore.Info) bool { return file.Key < oldest }
	_ = o.origin.trim(ctx, w, prefix, maxUnsavedFiles, maxUnsavedBytes, isOld) // likewise
}

// encryptedLike returns a writer that gives a copy the same encryption as the original, which is at one of sources. It
// fails if the origin no longer has the original, even though the cache may still have its content.
func encryptedLike(ctx context.Context, w objstore.Writer, sources []objstore.Info) (objstore.Writer, error) {
	keeper, ok := w.(objstore.KeyKeeper)
	if !ok {
		return w, nil
	}
	awaitsUpload := false
	for _, source := range sources {
		if isHeldByPeers(source) {
			awaitsUpload = true
			continue
		}
		encrypted, err := keeper.EncryptedLike(ctx, source)
		if !isOutdated(err) {
			return encrypted, err
		}
	}
	if !awaitsUpload {
		return nil, objstore.ErrChanged
	}
	return w, nil // the upload gets the mount's encryption too
}

// copyAtOrigin transfers no content. It fails if the origin cannot copy, or has not received the version yet.
func copyAtOrigin(
	ctx context.Context, w objstore.Writer, sources []objstore.Info, from, to string,
) (objstore.Info, error) {
	i := slices.IndexFunc(sources, func(s objstore.Info) bool { return s.Key == from })
	publisher, ok := w.(objstore.Publisher)
	if !ok || i < 0 {
		return objstore.Info{}, errors.ErrUnsupported
	}
	return publisher.Copy(ctx, sources[i], to, "")
}

func (o objectWriter) copyThroughNode(ctx context.Context, w objstore.Writer, version objstore.Info, to string) error {
	staged, err := o.download(ctx, version)
	if err != nil {
		return err
	}
	defer staged.Close()
	return putCopy(ctx, w, staged, to)
}

func putCopy(ctx context.Context, w objstore.Writer, staged *staging.File, to string) error {
	content, err := staged.Content()
	if err != nil {
		return err
	}
	_, err = w.Put(ctx, to, content.SectionReader, "", objstore.Saved{})
	return err
}

// lateKeyPrefix returns the key that announces a late upload, without the checksum at its end. An ordinary conflict
// thus needs no checksum.
func (c *core) lateKeyPrefix(key string, size int64) string {
	return fmt.Sprintf("%s%s%.16x-%d-", c.unsavedDir(), latePrefix, sha256.Sum256([]byte(key)), size)
}

// announceLate tells all nodes that content is about to be stored at key although its writers have ended.
func (o objectWriter) announceLate(ctx context.Context, key string, content *staging.File) error {
	sum, sumErr := checksumOf(content)
	w, writerErr := o.unsavedWriter()
	if err := errors.Join(sumErr, writerErr); err != nil {
		return err
	}
	name := fmt.Sprintf("%s%x", o.lateKeyPrefix(key, content.Size()), sum)
	if _, err := w.Put(ctx, name, io.NewSectionReader(strings.NewReader(""), 0, 0), "", objstore.Saved{}); err != nil {
		return err
	}
	isOld := func(_ int, file objstore.Info) bool { return time.Since(file.ModTime) > minRetention }
	_ = o.origin.trim(ctx, w, o.unsavedDir()+latePrefix, maxUnsavedFiles, maxUnsavedBytes, isOld) // as for copies
	return nil
}

// displaceLate reports whether found is the late upload of a killed writer. If so, it copies found to UnsavedDir, and
// the caller may overwrite it.
func (o objectWriter) displaceLate(ctx context.Context, found foundObject) (bool, error) {
	prefix := o.lateKeyPrefix(found.Key, found.Size)
	page, _, err := o.cfg.Metadata.List(ctx, o.origin.query(), objstore.ListRequest{Prefix: prefix, Delimiter: "/"})
	if err != nil || len(page.Objects) == 0 {
		return false, err
	}
	sum, err := found.checksum()
	announces := func(file objstore.Info) bool { return file.Key == fmt.Sprintf("%s%x", prefix, sum) }
	if err != nil || !slices.ContainsFunc(page.Objects, announces) {
		return false, err
	}
	to := o.previousKey(found.Key)
	if err := o.copyVersion(ctx, found.Info, to); err != nil {
		return false, err
	}
	o.noteKilled(fmt.Sprintf("%q replaces the late upload of a killed writer, which is in %q",
		o.pathOf(found.Key), o.pathOf(to)))
	return true, nil
}
