package writeback

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// parallelTasks bounds the leader's requests, and the small files in its memory.
	parallelTasks = 32
	// progressInterval is how often the leader records a run of quick operations.
	progressInterval = time.Second
)

var (
	errConflict      = errors.New("another writer has changed the object: move or delete it in the bucket")
	errSourceChanged = errors.New("another writer has changed the source of the rename: restore it in the bucket")
)

// applyGroups runs at least the first group and adds the outcomes to results.
func (ld *leader) applyGroups(ctx context.Context, groups [][]task, results map[string]string) error {
	var mu sync.Mutex
	start := time.Now()
	for _, tasks := range groups {
		var group errgroup.Group
		group.SetLimit(parallelTasks)
		for _, t := range tasks {
			group.Go(func() error {
				version, err := ld.run(ctx, t)
				if err != nil {
					return fmt.Errorf("%s: %w", t.last().Key, err)
				}
				ld.announce(t)
				mu.Lock()
				defer mu.Unlock()
				for _, op := range t.ops {
					results[op.ID] = ""
				}
				results[t.last().ID] = version
				return nil
			})
		}
		if err := group.Wait(); err != nil || time.Since(start) > progressInterval {
			return err
		}
	}
	return nil
}

// announce tells read-only mounts about t, which has only now reached the bucket that they read.
func (ld *leader) announce(t task) {
	if announce := ld.service.cfg.Announce; announce != nil {
		for _, op := range t.ops {
			announce(ld.link.Bucket, op.Key)
		}
	}
}

// run applies t with the encryption of the mount that made it, and returns the version that it stored.
func (ld *leader) run(ctx context.Context, t task) (version string, err error) {
	err = ld.link.withCredentialsFor(t.encryption, t.hasEncryption, func(w objstore.Publisher) (err error) {
		version, err = ld.apply(ctx, w, t)
		if errors.Is(err, fs.ErrNotExist) && ld.makeParents(ctx, w, t.last().Name()) == nil {
			version, err = ld.apply(ctx, w, t)
		}
		return err
	})
	isDenied := errors.Is(err, objstore.ErrPermission)
	isRefused := isDenied || errors.Is(err, objstore.ErrInvalid)
	if isRefused && t.hasEncryption && ld.link.Bucket.Scheme() == chunk.SchemeS3 {
		err = fmt.Errorf("%w; %s%s", err, encryptionNote, describe(t.encryption))
	}
	mayNeedOtherKey := (t.hasEncryption && t.encryption != ld.link.Encryption) || savedOf(t.last()).KeepsKey
	if mayNeedOtherKey && isDenied && t.last().Node != ld.service.self {
		err = foreignKeyError{err, t.last().Node}
	}
	return version, err
}

// makeParents restores the directories above name in a directory origin. One node can remove a
// directory while another stores a file in it.
func (ld *leader) makeParents(ctx context.Context, w objstore.Writer, name string) (err error) {
	for i := len(ld.link.Prefix); i < len(name) && err == nil; i++ {
		if name[i] == '/' {
			err = w.MakeDir(ctx, name[:i+1])
		}
	}
	return err
}

// apply runs t, which may have run before, and returns the version that it stored.
func (ld *leader) apply(ctx context.Context, w objstore.Publisher, t task) (string, error) {
	op := t.last()
	err := ld.checkLease()
	switch {
	case err != nil || op.Key == journal.IntentKey(ld.link.Prefix):
	case op.Kind == journal.MakeDir:
		err = objstore.MakeDirAt(ctx, w, op.Key, time.Unix(0, op.Time))
	case op.Kind == journal.RemoveDir:
		// Some origins refuse to remove a directory to which another node has added a file.
		err = w.RemoveDir(ctx, op.Key, objstore.AnyObject)
		if err != nil && ld.hasEntries(ctx, op.Key) {
			err = nil
		}
	case op.Kind == journal.Delete:
		err = w.Delete(ctx, op.Key, op.Previous, objstore.AnyObject)
	default:
		current, done, err := ld.inspect(ctx, t)
		if err == nil && !done {
			w, err = objstore.KeepingKey(ctx, w, savedOf(op), current)
		}
		if err == nil && !done {
			current, err = ld.write(ctx, at(w, t.end, op), op, current.ETag)
		}
		if err != nil && op.Kind == journal.Copy {
			if src, headErr := ld.link.head(ctx, op.From); headErr == nil && !sameVersion(src.ETag, op.FromVersion) {
				err = fmt.Errorf("%s: %w", op.From, errSourceChanged)
			}
		}
		return current.ETag, err
	}
	if op.Removes() && (errors.Is(err, objstore.ErrChanged) || errors.Is(err, syscall.ENOTEMPTY)) {
		err = nil // keep what another writer has stored since
	}
	return "", err
}

func (ld *leader) hasEntries(ctx context.Context, dir string) bool {
	page, _ := ld.link.list(ctx, objstore.ListRequest{Prefix: dir, Delimiter: "/", Limit: 2})
	return !isEmpty(page, dir)
}

// isEmpty reports whether page lists nothing but the marker of dir.
func isEmpty(page objstore.Page, dir string) bool {
	isEntry := func(o objstore.Info) bool { return o.Key != dir && !objstore.IsTransient(o.Key) }
	return len(page.Prefixes) == 0 && !slices.ContainsFunc(page.Objects, isEntry)
}

// inspect returns the object that t may replace, or reports that it is already the result of t.
func (ld *leader) inspect(ctx context.Context, t task) (current objstore.Info, done bool, err error) {
	op := t.last()
	current, err = ld.link.head(ctx, op.Key)
	if err != nil || current.ETag == "" || sameVersion(current.ETag, t.first().Previous) {
		return current, false, err
	}
	mayBeResult := func(op *journal.Op) bool { return op.Size == current.Size && op.LinkTarget == current.LinkTarget }
	if !slices.ContainsFunc(t.ops, mayBeResult) {
		return current, false, errConflict
	}
	want := op.Sum
	if want == "" {
		want, err = ld.link.sum(ctx, source(op))
		if err != nil {
			return current, false, err
		}
	}
	sum, err := ld.link.sum(ctx, current)
	if err == nil && sum != want && !slices.ContainsFunc(t.ops, func(op *journal.Op) bool { return op.Sum == sum }) {
		err = errConflict
	}
	return current, sum == want, err
}

func source(op *journal.Op) objstore.Info {
	return objstore.Info{Key: op.From, ETag: op.FromVersion, Size: op.Size}
}

// write stores the result of a Put or Copy.
func (ld *leader) write(
	ctx context.Context, w objstore.Publisher, op *journal.Op, previous string,
) (objstore.Info, error) {
	if isLarge(op) || ld.link.needsWriterForEncryption(op) {
		return ld.complete(ctx, w, op, previous)
	}
	var data []byte
	if op.Kind == journal.Put && op.LinkTarget == "" {
		data = make([]byte, op.Size)
	}
	_, err := ld.content(ctx, op).ReadAt(data, 0)
	err = errors.Join(err, ld.checkLease())
	switch {
	case err != nil:
		return objstore.Info{}, err
	case op.Kind == journal.Copy:
		return w.Copy(ctx, source(op), op.Key, previous)
	case op.LinkTarget != "":
		return w.PutLink(ctx, op.Key, op.LinkTarget, previous)
	}
	content := io.NewSectionReader(bytes.NewReader(data), 0, op.Size)
	return w.Put(ctx, op.Key, content, previous, savedOf(op))
}

// complete publishes the upload of op. If that fails, it requests another upload, because an origin can refuse one for
// good with any status. A new upload would not help against a denial or a rate limit.
func (ld *leader) complete(
	ctx context.Context, w objstore.Publisher, op *journal.Op, previous string,
) (info objstore.Info, err error) {
	token := ""
	for range 2 {
		token, err = ld.token(ctx, op, token)
		if err == nil {
			err = ld.checkLease()
		}
		if err != nil {
			break
		}
		info, err = w.Complete(ctx, op.Key, token, previous)
		if err == nil || ctx.Err() != nil || objstore.IsRefusal(err) || errors.Is(err, objstore.ErrThrottled) {
			break
		}
		ld.reportIfStuck(ctx, ld.generation, op.Key, err)
	}
	return info, err
}
