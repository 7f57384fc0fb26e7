package fuse

import (
	"context"
	"errors"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// The store of a directory origin follows real links, so that a snapshot, a warm-up or a copy of a tree of links has
// its data. Whether a link can be shown as one depends on the mount: its target must be inside.

// maxSingleLinkChecks is the number of names for which a stat each is cheaper than reading their directory.
const maxSingleLinkChecks = 16

const (
	// maxPagingTime is how long the links of a directory serve the later pages of its listing.
	maxPagingTime = time.Minute
	// maxLinkAge is how long a link in an unchanged directory is used. The links that it leads through can change.
	maxLinkAge = time.Hour
)

// A realLink is zero if the name is not a link.
type realLink objstore.RealLink

func (l realLink) isShown() bool { return l.Info.LinkTarget != "" }

// A linkSet is a result of [objstore.Inspector.LinkNames].
type linkSet struct {
	names map[string]bool
	stamp string
	since time.Time // the directory has not changed since then
}

func (d *directory) prefix() string { return tree.DirPrefix(d.cfg.Prefix) }

// linkAt returns the real link at key, as it was at most maxAge ago, or last if the file system does not respond.
func (d *directory) linkAt(ctx context.Context, key string, maxAge time.Duration) (dated[realLink], error) {
	dir, name := path.Split(key)
	if len(key) <= len(d.prefix()) || name == "" {
		return dated[realLink]{at: time.Now()}, nil
	}
	last, isKnown := d.links.Get(key)
	if d.isFresh(last.at, maxAge) {
		return last, nil
	}
	if set, _ := d.linkNames.Get(dir); d.isFresh(set.at, maxAge) && !set.value.names[name] {
		return dated[realLink]{at: set.at}, nil
	}
	now := dated[realLink]{at: time.Now()}
	hasFallback := !d.cfg.Writable && (isKnown || d.isFailing())
	link, err := inspect(ctx, d, hasFallback, func() (objstore.RealLink, error) {
		link, _ := d.Inspector.Link(d.prefix(), key)
		return link, nil
	})
	if hasFallback && errors.Is(err, errSlowDirectory) {
		now.value = last.value
		return now, nil
	}
	if err != nil {
		return now, err
	}
	now.value = realLink(link)
	if d.HidesUpwardLinks && strings.HasPrefix(link.Info.LinkTarget+"/", "../") {
		now.value.Info.LinkTarget = ""
	}
	if !d.cfg.Writable {
		d.links.Add(key, now, int64(2*factBytes+len(key)+len(link.Info.LinkTarget)))
	}
	return now, nil
}

// linksIn returns the names of the real links in dir, like linkAt.
func (d *directory) linksIn(ctx context.Context, dir string, maxAge time.Duration) (linkSet, error) {
	last, isKnown := d.linkNames.Get(dir)
	if d.isFresh(last.at, maxAge) {
		return last.value, nil
	}
	start := time.Now()
	hasFallback := !d.cfg.Writable && (isKnown || d.isFailing())
	set, err := inspect(ctx, d, hasFallback, func() (set linkSet, err error) {
		set.names, set.stamp, err = d.Inspector.LinkNames(dir, last.value.stamp)
		return set, err
	})
	isUnreadable := errors.Is(err, objstore.ErrNotExist) || errors.Is(err, objstore.ErrPermission)
	if isUnreadable || (hasFallback && err != nil) { // the page is from a cache or a journal
		return last.value, nil
	}
	if err != nil {
		return linkSet{}, err
	}
	set.since = start
	if set.names == nil {
		set = last.value
	}
	size := factBytes + len(dir)
	for name := range set.names {
		size += factBytes/4 + len(name)
	}
	d.linkNames.Add(dir, dated[linkSet]{set, start}, int64(size))
	return set, nil
}

// linkedMetadata shows the real links that stay in a mount as stored links. It shows a link to a directory outside the
// origin as a directory that cannot be listed, because programs that look for directories would skip a file.
type linkedMetadata struct {
	objstore.Metadata
	*directory
}

func (m linkedMetadata) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	info, age, err := m.Metadata.Head(ctx, q, key)
	isDenied := errors.Is(err, objstore.ErrPermission)
	if (err != nil && !isDenied && !errors.Is(err, objstore.ErrNotExist)) || m.IsPending(info.ETag) {
		return info, age, err
	}
	name, isDir := strings.CutSuffix(key, "/")
	link, linkErr := m.linkAt(ctx, name, q.MaxAge)
	switch {
	case linkErr != nil:
		return objstore.Info{}, 0, linkErr
	case link.value.IsOutwardDir && isDir:
		return objstore.Info{Key: key, ETag: link.value.Info.ETag, ModTime: link.value.Info.ModTime}, age, nil
	case !link.value.isShown() || isDenied:
		return info, age, err
	case isDir:
		return objstore.Info{}, age, objstore.ErrNotExist
	}
	return link.value.Info, age, nil
}

func (m linkedMetadata) List(
	ctx context.Context, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	page, age, err := m.Metadata.List(ctx, q, req)
	name, isDir := strings.CutSuffix(req.Prefix, "/")
	isDenied := errors.Is(err, objstore.ErrPermission)
	isEmpty := len(page.Objects)+len(page.Prefixes) == 0
	if isProbe := isDir && req.Limit == 1; isProbe && (isDenied || !isEmpty) {
		link, linkErr := m.linkAt(ctx, name, q.MaxAge)
		switch {
		case link.value.IsOutwardDir:
			return objstore.Page{Objects: []objstore.Info{{Key: req.Prefix}}}, age, nil
		case linkErr != nil || (link.value.isShown() && !isDenied):
			return objstore.Page{}, age, linkErr
		}
		return page, age, err
	}
	if err != nil || req.Delimiter == "" {
		return page, age, err
	}
	maxAge := min(q.MaxAge, age) // the page may show a link that is new
	if req.Token != "" {
		maxAge = max(maxAge, maxPagingTime)
	}
	page, err = m.showLinks(ctx, req.Prefix, page, maxAge)
	return page, age, err
}

// showLinks returns a copy of a page of one directory's entries in which the real links have their own form.
func (m linkedMetadata) showLinks(
	ctx context.Context, prefix string, page objstore.Page, maxAge time.Duration,
) (objstore.Page, error) {
	dir, namePrefix := path.Split(prefix)
	keys := slices.Concat(page.Prefixes, page.Skipped)
	for _, info := range page.Objects {
		if !m.IsPending(info.ETag) {
			keys = append(keys, info.Key)
		}
	}
	if len(keys) > maxSingleLinkChecks || (namePrefix == "" && len(keys) > 0) {
		set, err := m.linksIn(ctx, dir, maxAge)
		if err != nil {
			return page, err
		}
		keys = slices.DeleteFunc(keys, func(key string) bool { return !set.names[path.Base(key)] })
		maxAge = min(time.Since(set.since), maxLinkAge)
	}
	shown := make(map[string]bool)
	var links []objstore.Info
	var outward []string
	for _, key := range keys {
		link, err := m.linkAt(ctx, strings.TrimSuffix(key, "/"), maxAge)
		switch {
		case err != nil:
			return page, err
		case link.value.IsOutwardDir:
			outward = append(outward, link.value.Info.Key+"/")
		case link.value.isShown():
			shown[key] = true
			links = append(links, link.value.Info)
		}
	}
	if len(links)+len(outward) == 0 {
		return page, nil
	}
	isShown := func(key string) bool { return shown[key] }
	page.Skipped = slices.DeleteFunc(slices.Clone(page.Skipped), isShown)
	page.Prefixes = slices.DeleteFunc(slices.Concat(page.Prefixes, outward), isShown)
	page.Objects = slices.DeleteFunc(slices.Clone(page.Objects), func(o objstore.Info) bool { return shown[o.Key] })
	page.Objects = append(page.Objects, links...)
	slices.Sort(page.Prefixes)
	slices.SortFunc(page.Objects, func(a, b objstore.Info) int { return strings.Compare(a.Key, b.Key) })
	return page, nil
}
