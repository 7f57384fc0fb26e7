package nextfile

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/fuse/prefetch"
)

// A planKey identifies a plan. Each user of a mount has separate labels.
type planKey struct {
	uid   uint32
	label string
}

func (k planKey) compare(other planKey) int {
	return cmp.Or(cmp.Compare(k.label, other.label), cmp.Compare(k.uid, other.uid))
}

// Submit replaces the plan that user uid has under label, or extends it if add is set. Names are relative to dir, which
// is empty or ends in a slash. Submit returns ENOSPC if the plan is too long. It returns EINVAL for a name outside dir,
// because the caller may have access to only that part of the mount.
func (x *Prefetcher) Submit(uid uint32, label string, add bool, dir string, names []string) error {
	// Strings are copied so that a short one does not retain its whole request buffer.
	key := planKey{uid, strings.Clone(label)}
	paths := make([]string, len(names))
	for i, name := range names {
		if !filepath.IsLocal(name) {
			return syscall.EINVAL
		}
		paths[i] = strings.Clone(path.Clean(dir + name))
	}
	ok := x.addNames(key, add, paths)
	x.trim(maxPlansBytes)
	x.wake()
	x.mu.Lock()
	defer x.mu.Unlock()
	if !ok || (len(paths) > 0 && x.plans[key] == nil) {
		return syscall.ENOSPC
	}
	return nil
}

func (x *Prefetcher) addNames(key planKey, add bool, paths []string) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	p := x.plans[key]
	if p == nil || !add {
		p = &activePlan{Plan: new(prefetch.Plan)}
		x.plans[key] = p
	}
	p.used = time.Now()
	ok := p.Add(paths...)
	if n, _ := p.Len(); n == 0 {
		delete(x.plans, key)
	}
	return ok
}

// trim evicts the least recently used plans until at most maxPlans remain and they fit in limit
// bytes and in the budget.
func (x *Prefetcher) trim(limit int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for len(x.plans) > maxPlans || x.planBytes() > limit || !x.cfg.Plans.Set(int64(x.planBytes())) {
		delete(x.plans, slices.MinFunc(slices.Collect(maps.Keys(x.plans)), func(a, b planKey) int {
			return x.plans[a].used.Compare(x.plans[b].used)
		}))
	}
	x.planned.Store(len(x.plans) > 0)
}

// planOverhead approximates the memory of an empty plan, in bytes.
const planOverhead = 512

// planBytes estimates the memory used by all plans. x.mu must be held.
func (x *Prefetcher) planBytes() (sum int) {
	for _, p := range x.plans {
		sum += planOverhead + p.MemoryBytes()
	}
	return sum
}

// Planned reports whether a plan that is in use contains a file.
func (x *Prefetcher) Planned(path string) bool {
	if !x.planned.Load() {
		return false
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, p := range x.plans {
		if p.Contains(path) && time.Since(p.used) <= idleTimeout {
			return true
		}
	}
	return false
}

// Describe returns one line of progress for each plan of user uid. Root sees all plans.
func (x *Prefetcher) Describe(uid uint32) string {
	x.mu.Lock()
	defer x.mu.Unlock()
	var b strings.Builder
	for _, key := range slices.SortedFunc(maps.Keys(x.plans), planKey.compare) {
		if (uid != 0 && key.uid != uid) || b.Len() > maxDescribeBytes {
			continue
		}
		p := x.plans[key]
		n, opened := p.Len()
		fmt.Fprintf(&b, "%s: %d of %d opened", cmp.Or(key.label, "-"), opened, n)
		if next := p.Next(max(1, x.cfg.Files)); len(next) > 0 {
			b.WriteString(", next " + next[0])
		}
		b.WriteByte('\n')
	}
	return b.String()
}
