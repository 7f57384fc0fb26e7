package hubcache

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/hf"
)

const (
	// maxCommits limits the commits of a mount, including those that programs have asked for.
	maxCommits = 4 * MaxRevisions
	// Each lookup of a commit that does not exist costs a request to the Hub, whose rate limit may be
	// shared with other tenants. The client makes no such lookups unless a user mistypes a hash.
	missInterval = 10 * time.Second
	missBurst    = 8
)

// repoFolder matches the directories that the client downloads into.
var repoFolder = regexp.MustCompile(`^(models|datasets|spaces|kernels)--`)

// A Layout is the set of commits that one mount shows. It starts with those that the mount names. It adds
// any other commit of their repositories when a program looks for it, because a client that is online
// asks the Hub for the newest commit and would otherwise download it. It is safe for concurrent use.
type Layout struct {
	commits atomic.Pointer[[]string] // bucket names, sorted by snapshot; replaced while adding is held
	adding  chan struct{}            // a mutex whose wait can be canceled
	misses  *rate.Limiter
}

// NewLayout returns a layout with the given bucket names, each of which has a commit as its revision.
func NewLayout(commits []string) *Layout {
	l := &Layout{adding: make(chan struct{}, 1), misses: rate.NewLimiter(rate.Every(missInterval), missBurst)}
	l.set(slices.Clone(commits))
	return l
}

func (l *Layout) set(commits []string) {
	slices.SortFunc(commits, func(a, b string) int { return strings.Compare(snapshot(a), snapshot(b)) })
	commits = slices.Compact(commits)
	l.commits.Store(&commits)
}

// Commits returns the bucket names of the current commits. The caller must not modify them.
func (l *Layout) Commits() []string { return *l.commits.Load() }

// AllowsScratch implements [fuse.Scratch.Allows]. It refuses the directories of other repositories, so that
// a download fails before it starts.
func AllowsScratch(key string) bool {
	top, rest, _ := strings.Cut(key, "/")
	second, _, _ := strings.Cut(rest, "/")
	return !repoFolder.MatchString(top) || second != "" && second != snapshots
}

// split returns the commit whose snapshot contains key, and the key within it. The commit belongs to one
// of the layout's repositories, but may not have been added.
func (l *Layout) split(key string) (commit, rest string, ok bool) {
	parts := strings.SplitN(key, "/", 4)
	if len(parts) < 4 || parts[1] != snapshots {
		return "", "", false
	}
	for _, known := range l.Commits() {
		if folder(known) == parts[0] {
			commit = hf.AtCommit(known, parts[2])
			return commit, parts[3], hf.IsCommit(objstore.Bucket{Origin: chunk.HubOrigin, Name: commit})
		}
	}
	return "", "", false
}

// Data returns the content of the layout's objects, which it opens in data under their own names.
func (l *Layout) Data(data fuse.Data) fuse.Data { return layoutData{l, data} }

type layoutData struct {
	layout *Layout
	data   fuse.Data
}

func (d layoutData) Open(obj chunk.Object) (fuse.File, error) {
	commit, key, ok := d.layout.split(obj.Key)
	if !ok {
		return nil, fmt.Errorf("open %q: %w", obj.Key, objstore.ErrNotExist)
	}
	obj.Bucket = commit
	obj.Key = key
	return d.data.Open(obj)
}

// A View implements [objstore.Metadata] for the keys of a layout. It takes only the cache scope from a
// query.
type View struct {
	Layout     *Layout
	Source     objstore.Metadata // of the repositories
	AllowStale bool              // during an outage
	// OnAdd is called after the layout has gained a commit, and before a response mentions it.
	OnAdd func(context.Context)
}

func (v View) query(q objstore.Query, commit string) objstore.Query {
	bucket := objstore.Bucket{Origin: q.Bucket.Origin, Name: commit}
	return objstore.Query{Bucket: bucket, MaxAge: hf.MaxAge, AllowStale: v.AllowStale}
}

// include adds the commit of q to the layout if necessary. It reports whether the commit exists.
func (v View) include(ctx context.Context, q objstore.Query) (bool, error) {
	l, commit := v.Layout, q.Bucket.Name
	if slices.Contains(l.Commits(), commit) {
		return true, nil
	}
	select {
	case l.adding <- struct{}{}:
		defer func() { <-l.adding }()
	case <-ctx.Done():
		return false, ctx.Err()
	}
	switch {
	case slices.Contains(l.Commits(), commit):
		return true, nil
	case len(l.Commits()) >= maxCommits:
		return false, fmt.Errorf("add %s: the mount has %d commits already: mount it again", commit, maxCommits)
	case l.misses.Tokens() < 1:
		return false, fmt.Errorf("add %s: too many lookups of commits have failed: try again later", commit)
	}
	if _, _, err := v.Source.Head(ctx, q, hf.CommitKey); err != nil {
		l.misses.Allow()
		if errors.Is(err, objstore.ErrNoBucket) {
			return false, nil
		}
		return false, err
	}
	l.set(append(slices.Clone(l.Commits()), commit))
	v.OnAdd(ctx)
	return true, nil
}

// Head implements [objstore.Metadata].
func (v View) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	commit, rest, ok := v.Layout.split(key)
	if !ok || rest == "" || rest == hf.CommitKey || !slices.Contains(v.Layout.Commits(), commit) {
		return objstore.Info{}, 0, fmt.Errorf("head %q: %w", key, objstore.ErrNotExist)
	}
	info, age, err := v.Source.Head(ctx, v.query(q, commit), rest)
	info.Key = key
	return info, age, err
}

// List implements [objstore.Metadata]. A listing within a commit adds that to the layout.
func (v View) List(
	ctx context.Context, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	commit, rest, ok := v.Layout.split(req.Prefix)
	if !ok {
		return v.listAbove(ctx, q, req)
	}
	q = v.query(q, commit)
	if exists, err := v.include(ctx, q); !exists {
		return objstore.Page{}, 0, err
	}
	req.Prefix = rest
	return v.listCommit(ctx, q, req)
}

// listCommit lists the commit of q and translates the keys.
func (v View) listCommit(
	ctx context.Context, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	page, age, err := v.Source.List(ctx, q, req)
	out := objstore.Page{Next: page.Next}
	root := snapshot(q.Bucket.Name)
	for _, info := range page.Objects {
		info.Key = root + info.Key
		out.Objects = append(out.Objects, info)
	}
	for _, prefix := range page.Prefixes {
		out.Prefixes = append(out.Prefixes, root+prefix)
	}
	return out, age, err
}

// listAbove serves a listing whose prefix does not select a commit. A token holds the key at which to
// continue and, in a flat listing, the token within that commit, separated by NUL.
func (v View) listAbove(
	ctx context.Context, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	from, token, _ := strings.Cut(req.Token, "\x00")
	commits := slices.DeleteFunc(slices.Clone(v.Layout.Commits()), func(commit string) bool {
		return !strings.HasPrefix(snapshot(commit), req.Prefix) || snapshot(commit) < from
	})
	if req.Delimiter != "" || len(commits) == 0 {
		return subdirectories(commits, req), 0, nil
	}
	page, age, err := v.listCommit(ctx, v.query(q, commits[0]), objstore.ListRequest{Token: token, Limit: req.Limit})
	switch {
	case page.Next != "":
		page.Next = snapshot(commits[0]) + "\x00" + page.Next
	case len(commits) > 1:
		page.Next = snapshot(commits[1])
	}
	return page, age, err
}

// subdirectories returns the page of directories that lead from req.Prefix to the snapshots of commits.
func subdirectories(commits []string, req objstore.ListRequest) (page objstore.Page) {
	for _, commit := range commits {
		child, _, _ := strings.Cut(strings.TrimPrefix(snapshot(commit), req.Prefix), "/")
		prefix := req.Prefix + child + "/"
		if slices.Contains(page.Prefixes, prefix) {
			continue
		}
		if req.Limit > 0 && len(page.Prefixes) == req.Limit {
			page.Next = prefix
			break
		}
		page.Prefixes = append(page.Prefixes, prefix)
	}
	return page
}
