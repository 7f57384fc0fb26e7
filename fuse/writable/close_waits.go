package writable

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/objstore"
)

// waitLogInterval is the time between two log lines about one close.
const waitLogInterval = time.Minute

// Waiting describes the files that a mount has failed to store and is retrying.
type Waiting struct {
	Files int
	Bytes int64
	// The remaining fields describe the file that has waited longest.
	Key   string
	IsLog bool // the store is retried in the background, and no close waits for it
	Since time.Time
	Err   error
}

// Advice returns a short description of w.Err and a suggested remedy. Both come from a small fixed set of phrases.
func (w Waiting) Advice() (cause, remedy string) {
	switch {
	case errors.Is(w.Err, errRestarted):
		return "daemon restarted", "wait for the upload to be repeated"
	case errors.Is(w.Err, errUnmounted):
		return "unmounted", "keep the node running"
	case errors.Is(w.Err, objstore.ErrPermission):
		return "access denied", "allow the write in the origin's policy, permissions or quota"
	case errors.Is(w.Err, objstore.ErrCredentials):
		return "invalid credentials", "renew the mount's credentials"
	case errors.Is(w.Err, syscall.ENOSPC), errors.Is(w.Err, syscall.EDQUOT):
		return "no space", "free space or raise the quota"
	case errors.Is(w.Err, objstore.ErrInvalid), errors.Is(w.Err, objstore.ErrNoBucket):
		return "request refused", "check the bucket, its quota and the file's name"
	}
	return "storage failing", "repair the origin, the connection to it or the staging disk"
}

// String names the file, the cause and the remedy. It is empty if there is no file.
func (w Waiting) String() string {
	if w.Files == 0 {
		return ""
	}
	_, remedy := w.Advice()
	if w.IsLog {
		return fmt.Sprintf("still trying to store %q (%s): %.1000v", w.Key, remedy, w.Err)
	}
	return fmt.Sprintf("close waits to store %q (%s, or kill the writer and lose the file): %.1000v",
		w.Key, remedy, w.Err)
}

// A wait is a running close or the overdue store of a log, as others see it.
type wait struct {
	fs    *core
	node  *node
	since time.Time
	cause atomic.Pointer[error] // of the latest attempt
	logs  rate.Sometimes
}

func (c *core) newWait(n *node, cause error) *wait {
	w := &wait{fs: c, node: n, since: time.Now(), logs: rate.Sometimes{Interval: waitLogInterval}}
	w.cause.Store(&cause)
	return w
}

// beginWait registers a close until its end method is called. cause may be nil.
func (c *core) beginWait(n *node, cause error) *wait {
	w := c.newWait(n, cause)
	c.waits.Store(w, nil)
	return w
}

func (w *wait) end() { w.fs.waits.Delete(w) }

func (w *wait) fail(cause error) {
	w.cause.Store(&cause)
	w.log()
}

func (w *wait) log() {
	d := w.describe()
	if !isFailure(d.Err) {
		return
	}
	_, remedy := d.Advice()
	w.logs.Do(func() {
		w.fs.cfg.Logger.Error("cannot store a file; close waits until that succeeds or the writer is killed",
			"key", d.Key, "error", d.Err, "remedy", remedy)
	})
}

// describe leaves Err nil while nothing has failed. An attempt repeats its requests for a minute before
// it fails, so those requests count too.
func (w *wait) describe() Waiting {
	s := w.fs.nodes.state(w.node)
	cause := cmp.Or(w.fs.cfg.Retrying(s.key, w.since), *w.cause.Load())
	isLog := w.fs.isLazy(s) || w == w.node.overdue.Load()
	return Waiting{Files: 1, Bytes: s.Size, Key: s.key, IsLog: isLog, Since: w.since, Err: cause}
}

// closeStatus reports whether a close is trying to store n. If that close is waiting after a failure, it also returns
// the failure.
func (c *core) closeStatus(n *node) (isClosing bool, failure error) {
	for key := range c.waits.Range {
		w := key.(*wait)
		if w.node != n {
			continue
		}
		isClosing = true
		if err := w.describe().Err; isFailure(err) {
			return true, err
		}
	}
	return isClosing, nil
}

// Waiting summarizes the files whose stores are being retried, either by a waiting close or in the background. It does
// not block.
func (c *core) Waiting() (all Waiting) {
	var waits []*wait
	for w := range c.waits.Range {
		waits = append(waits, w.(*wait))
	}
	for _, n := range c.nodes.beingWritten() {
		if w := n.overdue.Load(); w != nil && c.nodes.state(n).unsaved() {
			waits = append(waits, w)
		}
	}
	for _, w := range waits {
		one := w.describe()
		if one.Err == nil {
			continue
		}
		if all.Files == 0 || one.Since.Before(all.Since) {
			all.Key = one.Key
			all.IsLog = one.IsLog
			all.Since = one.Since
			all.Err = one.Err
		}
		all.Files++
		all.Bytes += one.Bytes
	}
	return all
}
