package objstore

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// racingSwaps is the number of concurrent writes of which at most one may succeed.
	racingSwaps = 8
	// maxProbeBytes exceeds the size of the objects that a probe writes.
	maxProbeBytes = 1 << 10
	// probeCleanupTimeout bounds the removal of the objects of a failed probe. The origin may be down.
	probeCleanupTimeout = 5 * time.Second
)

// ProbeOptions selects what [Probe] tests.
type ProbeOptions struct {
	Dir      string // the existing directory for temporary objects
	Register bool   // also test [AtomicSwap]
}

// Probe finds out how the origin enforces each write condition, by writing temporary objects. It tries the forms of
// each condition (see [Capabilities]) and selects the first that works. A form works if a write succeeds when the
// condition holds, and fails with [ErrChanged] when it does not.
//
// Probe always tests the conditions of Put. It tests another condition only if w is a [FormSelector] with several forms
// for it, and accepts a single form untested. If w is a FormSelector, Probe also makes at least one multipart upload,
// which can need additional permissions. If the credentials may not delete, Probe reports [Denied] and usually leaves
// two objects behind.
//
// Only a response from the origin can rule out a form. Probe returns [ErrInvalid] if every form of a condition is ruled
// out. After any other failure, such as an outage or expired credentials, it returns that error and no capabilities. If
// opts.Register is set and the origin cannot update a [Register] atomically, Probe returns the other capabilities and
// an error that wraps [errors.ErrUnsupported].
func Probe(ctx context.Context, w Publisher, opts ProbeOptions) (Capabilities, error) {
	p := &prober{w: w, dir: opts.Dir}
	defer p.aborts.Wait()
	found, err := p.findForms(ctx)
	if err == nil && found.DeniesDeletion() {
		if opts.Register {
			err = fmt.Errorf("the credentials may not delete objects: %w", errors.ErrUnsupported)
		}
		return found, err
	}
	if err == nil && opts.Register {
		err = p.checkRegister(ctx, found)
		switch {
		case err == nil:
			found[AtomicSwap] = Native
		case !errors.Is(err, errors.ErrUnsupported):
			found = nil
		}
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeCleanupTimeout)
		defer cancel()
		_ = p.cleanUp(ctx) // the first error matters
		return found, err
	}
	if err := p.cleanUp(ctx); err != nil {
		return nil, err
	}
	return found, nil
}

// ProbeAccess is a short substitute for [Probe], where an earlier probe has found c with the same kind of credentials.
// It reports whether w can create an object in dir, and has the same permission to delete it.
func ProbeAccess(ctx context.Context, w Publisher, dir string, c Capabilities) bool {
	p := &prober{w: Using(w, c), dir: dir}
	if _, err := putRandom(ctx, p.w, p.newKey(), ""); err != nil {
		return false
	}
	err := p.cleanUp(ctx)
	if c.DeniesDeletion() {
		return errors.Is(err, ErrPermission)
	}
	return err == nil
}

// A prober holds the state of one [Probe].
type prober struct {
	w      Publisher
	dir    string
	aborts sync.WaitGroup // of refused uploads, for which no trial waits

	mu   sync.Mutex
	keys []string // of the temporary objects
	last Info     // the object that a trial has written last

	first          Info // the version that the opening trial has written
	refusedCreates int  // the number of forms of PutCreate that the opening trial has ruled out
	mayDelete      bool // if not, trials run one at a time and share their objects
}

// A trial tests the form of a condition that w uses. It returns a formError if the form does not work.
type trial func(ctx context.Context, w Publisher) error

// A writeFunc writes key. Its content differs from whatever key held before the first call.
type writeFunc func(ctx context.Context, w Publisher, key, previous string) (Info, error)

// A formError is the reason why a form does not work.
type formError struct{ reason string }

func (e formError) Error() string { return e.reason }

func (p *prober) findForms(ctx context.Context) (Capabilities, error) {
	form, err := p.findForm(ctx, PutCreate, p.opening)
	if err != nil {
		return nil, err
	}
	p.w = Using(p.w, Capabilities{PutCreate: form}) // the other trials create objects with it
	p.refusedCreates = slices.Index(p.forms(PutCreate), form)
	p.first = p.last
	found := Capabilities{PutCreate: form}
	err = p.cleanUp(ctx)
	if err != nil && !errors.Is(err, ErrPermission) {
		return nil, err
	}
	p.mayDelete = err == nil
	trials := p.trials(ctx)
	var group errgroup.Group // cancels nothing, because a canceled write could arrive after the clean-up
	if !p.mayDelete {
		group.SetLimit(1)
		for _, condition := range []string{CopyCreate, CopyReplace, DeleteVersion} {
			delete(trials, condition)
			found[condition] = Denied
		}
	}
	for condition, try := range trials {
		group.Go(func() error {
			form, err := p.findForm(ctx, condition, try)
			p.mu.Lock()
			defer p.mu.Unlock()
			found[condition] = form
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	if lister, ok := p.w.(DeletedPrefixLister); ok && lister.ListsDeletedPrefixes(ctx) {
		found[LivePrefixes] = Unenforced
	}
	return found, nil
}

// opening is the first trial. It finds a form of [PutCreate] with which the others can create objects. If there is only
// one form, it tests that in full.
func (p *prober) opening(ctx context.Context, w Publisher) error {
	text := rand.Text() + rand.Text() // a directory origin may derive versions from the size
	content := io.NewSectionReader(strings.NewReader(text), 0, int64(len(text)))
	info, err := w.Put(ctx, p.newKey(), content, "", Saved{})
	if err != nil {
		return asRefusal(err)
	}
	p.last = info
	if len(p.forms(PutCreate)) > 1 {
		return nil
	}
	_, err = putRandom(ctx, w, info.Key, "")
	return wantConflict(err)
}

// trials returns the tests that follow the opening one.
func (p *prober) trials(ctx context.Context) map[string]trial {
	trials := map[string]trial{PutReplace: p.replacing(putRandom)}
	if _, ok := p.w.(FormSelector); !ok {
		return trials
	}
	if len(p.forms(PutCreate)) > 1 {
		trials[PutCreate] = p.creating(PutCreate, putRandom)
	}
	createSource := sync.OnceValues(func() (Info, error) { return putRandom(ctx, p.w, p.newKey(), "") })
	copySource := func(ctx context.Context, w Publisher, key, previous string) (Info, error) {
		source, err := createSource()
		if err != nil {
			return Info{}, err
		}
		return w.Copy(ctx, source, key, previous)
	}
	trials[CompleteCreate] = p.creating(CompleteCreate, p.uploadRandom)
	trials[CompleteReplace] = p.replacing(p.uploadRandom)
	trials[CopyCreate] = p.creating(CopyCreate, copySource)
	trials[CopyReplace] = p.replacing(copySource)
	trials[DeleteVersion] = p.deleting
	return trials
}

// forms returns the forms of a condition, best first.
func (p *prober) forms(condition string) []string {
	if selector, ok := p.w.(FormSelector); ok {
		return selector.Forms(condition)
	}
	return []string{Native}
}

// findForm returns the first form of a condition that passes try.
func (p *prober) findForm(ctx context.Context, condition string, try trial) (string, error) {
	forms := p.forms(condition)
	var err error
	if len(forms) == 1 && condition != PutCreate && condition != PutReplace {
		if condition == CompleteCreate {
			_, err = p.uploadRandom(ctx, p.w, p.newKey(), "")
		}
		return forms[0], err
	}
	if condition == PutCreate {
		forms = forms[p.refusedCreates:]
	}
	for _, form := range forms {
		err = try(ctx, Using(p.w, Capabilities{condition: form}))
		if !errors.As(err, new(formError)) {
			return form, err
		}
	}
	return "", fmt.Errorf("%w: the origin fails the test of %s: %w", ErrInvalid, condition, err)
}

// creating returns a trial that creates a missing key and an existing one.
func (p *prober) creating(condition string, write writeFunc) trial {
	write = p.remembering(write)
	isAccepted := condition == PutCreate && !p.mayDelete // the opening trial has shown it for the first form
	both := p.newPair()
	return func(ctx context.Context, w Publisher) error {
		valid := func() error {
			if isAccepted {
				isAccepted = false
				return nil
			}
			key, err := p.missing(ctx)
			if err != nil {
				return err
			}
			_, err = write(ctx, w, key, "")
			return asRefusal(err)
		}
		return both(valid, func() error { return p.overwrite(ctx, w, write, "") })
	}
}

// replacing returns a trial that replaces the current version of a key, and a version that the key does not have.
func (p *prober) replacing(write writeFunc) trial {
	write = p.remembering(write)
	both := p.newPair()
	return func(ctx context.Context, w Publisher) error {
		valid := func() error {
			old, err := p.existing(ctx)
			if err != nil {
				return err
			}
			current, err := write(ctx, w, old.Key, old.ETag)
			if err != nil {
				return asRefusal(err)
			}
			if chunk.ParseVersion(current.ETag).ETag == chunk.ParseVersion(old.ETag).ETag {
				return formError{"an overwrite does not change the ETag, so no conflict could be detected"}
			}
			return nil
		}
		return both(valid, func() error { return p.overwrite(ctx, w, write, p.first.ETag) })
	}
}

// overwrite checks that write fails for an existing object whose version is not previous.
func (p *prober) overwrite(ctx context.Context, w Publisher, write writeFunc, previous string) error {
	old, err := p.existing(ctx)
	if err != nil {
		return err
	}
	_, err = write(ctx, w, old.Key, previous)
	return asRefusal(wantConflict(err))
}

// newPair returns a function that runs the two halves of a trial, once for each form. The first form usually works, so
// its halves run at once, unless they share an object. The origin usually ignores a later form, which the conflicting
// half alone shows.
func (p *prober) newPair() func(valid, conflicting func() error) error {
	forms := 0
	return func(valid, conflicting func() error) error {
		forms++
		switch {
		case !p.mayDelete:
			return inOrder(valid, conflicting)
		case forms > 1:
			return inOrder(conflicting, valid)
		}
		var second errgroup.Group
		second.Go(conflicting)
		return cmp.Or(valid(), second.Wait())
	}
}

func inOrder(first, second func() error) error {
	if err := first(); err != nil {
		return err
	}
	return second()
}

// missing returns a key that a trial may create. If possible, it is a deleted one, because some servers mistake the
// delete marker in a versioned bucket for an object.
func (p *prober) missing(ctx context.Context) (string, error) {
	key := p.newKey()
	if !p.mayDelete {
		return key, nil
	}
	if _, err := putRandom(ctx, p.w, key, ""); err != nil {
		return "", err
	}
	return key, p.w.Delete(ctx, key, "", AnyObject)
}

// remembering returns write with the side effect of setting p.last.
func (p *prober) remembering(write writeFunc) writeFunc {
	return func(ctx context.Context, w Publisher, key, previous string) (Info, error) {
		info, err := write(ctx, w, key, previous)
		p.mu.Lock()
		defer p.mu.Unlock()
		if err == nil {
			p.last = info
		}
		return info, err
	}
}

// existing returns an object that a trial may replace.
func (p *prober) existing(ctx context.Context) (Info, error) {
	if !p.mayDelete {
		return p.last, nil
	}
	return putRandom(ctx, p.w, p.newKey(), "")
}

// deleting is a trial that deletes a wrong version and then the right one.
func (p *prober) deleting(ctx context.Context, w Publisher) error {
	info, err := putRandom(ctx, p.w, p.newKey(), "")
	if err != nil {
		return err
	}
	const wrongVersion = "00000000000000000000000000000000" // as long as an MD5 digest
	if err := wantConflict(w.Delete(ctx, info.Key, wrongVersion, AnyObject)); err != nil {
		return asRefusal(err)
	}
	return asRefusal(w.Delete(ctx, info.Key, info.ETag, AnyObject))
}

// asRefusal returns a formError if err is the origin's refusal of a request, and otherwise err.
func asRefusal(err error) error {
	if errors.Is(err, ErrNoVerdict) || (!errors.Is(err, ErrChanged) && !errors.Is(err, ErrInvalid)) {
		return err
	}
	return formError{"it refuses a valid request: " + err.Error()}
}

// wantConflict checks the result of a write that should have failed its condition. It returns nil for [ErrChanged].
func wantConflict(err error) error {
	switch {
	case err == nil:
		return formError{"it ignores the condition, so conflicts would go undetected"}
	case errors.Is(err, ErrChanged):
		return nil
	}
	return err
}

func randomContent() *io.SectionReader {
	text := rand.Text()
	return io.NewSectionReader(strings.NewReader(text), 0, int64(len(text)))
}

func putRandom(ctx context.Context, w Publisher, key, previous string) (Info, error) {
	return w.Put(ctx, key, randomContent(), previous, Saved{})
}

// uploadRandom is like putRandom with an upload of one part.
func (p *prober) uploadRandom(ctx context.Context, w Publisher, key, previous string) (Info, error) {
	content := randomContent()
	open := func() io.ReaderAt { return content }
	token, err := w.Prepare(ctx, Upload{Key: key, Size: content.Size(), TempDir: p.dir, Open: open})
	if err != nil {
		return Info{}, fmt.Errorf("multipart upload: %w", err)
	}
	info, err := w.Complete(ctx, key, token, previous)
	if err != nil {
		p.aborts.Go(func() { _ = w.Abort(ctx, key, token) }) // a mount does not need the permission to abort
	}
	return info, err
}

// checkRegister returns an error that wraps [errors.ErrUnsupported] if Swap cannot protect an object. A
// test cannot prove that it is atomic, but it detects most servers that check before they write.
func (p *prober) checkRegister(ctx context.Context, found Capabilities) error {
	if found[PutCreate] == Unenforced || found[PutReplace] == Unenforced {
		return fmt.Errorf("the origin does not enforce If-Match and If-None-Match on PUT: %w", errors.ErrUnsupported)
	}
	w := Using(p.w, found)
	key := p.newKey()
	created, createErr := w.Swap(ctx, key, []byte(rand.Text()), "")
	if createErr != nil && !errors.Is(createErr, ErrChanged) { // ErrChanged follows a lost response
		return createErr
	}
	_, version, err := w.Load(ctx, key, "", maxProbeBytes)
	if err != nil {
		return err
	}
	if createErr == nil && version != created {
		return fmt.Errorf("the origin returns different ETags for PUT and GET: %w", errors.ErrUnsupported)
	}
	var group errgroup.Group
	var winners atomic.Int32
	for range racingSwaps {
		group.Go(func() error {
			_, err := w.Swap(ctx, key, []byte(rand.Text()), version)
			if err == nil {
				winners.Add(1)
			} else if errors.Is(err, ErrChanged) {
				return nil
			}
			return err
		})
	}
	if err := group.Wait(); err != nil || winners.Load() <= 1 {
		return err
	}
	return fmt.Errorf("the origin's conditional writes are not atomic: %w", errors.ErrUnsupported)
}

// newKey returns an unused key that cleanUp deletes.
func (p *prober) newKey() string {
	key := p.dir + TempPrefix + rand.Text()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.keys = append(p.keys, key)
	return key
}

func (p *prober) cleanUp(ctx context.Context) error {
	var group errgroup.Group
	for _, key := range p.keys {
		group.Go(func() error { return p.w.Delete(ctx, key, "", AnyObject) })
	}
	err := group.Wait()
	if err == nil {
		p.keys = nil
	}
	return err
}
