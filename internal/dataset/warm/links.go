package warm

import (
	"context"
	"path"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore"
)

// reasonLink is the reason for data that is missing because a warm-up follows no links.
const reasonLink = "link"

// maxLinkChecks limits the missing keys whose path is searched for a link. A list can have millions.
const maxLinkChecks = 16

// reportNotFound reports a key or pattern that matches no object, or the link in its path that is the cause.
func (r *resolver) reportNotFound(ctx context.Context, b objstore.Bucket, key, detail string) {
	dir, _ := path.Split(key)
	r.mu.Lock()
	hasSibling := strings.HasPrefix(r.objects.lastKey, dir) // then dir is no link, which saves the requests
	r.mu.Unlock()
	if !hasSibling && r.linkChecks.Add(1) <= maxLinkChecks {
		if err := objstore.CheckNoLink(ctx, r.metadata, r.query(b), key); err != nil {
			r.report(b, key, reasonLink, pull.DetailFor(err))
			return
		}
	}
	r.report(b, key, pull.NotFound, detail)
}

// reportLinks reports each selected link whose target no source selects, because its data would not be cached. The keys
// must be sorted, and no lookup may be running.
func (r *resolver) reportLinks() {
	dirs := make(map[evict.Dataset]bool, len(r.dirs))
	for _, dir := range r.dirs {
		dirs[dir] = true
	}
	for _, b := range r.objects.buckets {
		isSelected := func(key string) bool {
			for dir := key + "/"; dir != ""; {
				if dirs[evict.Dataset{Origin: b.Origin, Bucket: b.Name, Prefix: dir}] {
					return true
				}
				dir, _ = path.Split(strings.TrimSuffix(dir, "/"))
			}
			_, isNamed := slices.BinarySearch(r.keys[b], key)
			return isNamed || dirs[evict.Dataset{Origin: b.Origin, Bucket: b.Name}] ||
				slices.ContainsFunc(r.globs[b], func(match func(string) bool) bool { return match(key) })
		}
		for info := range r.objects.infos(b) {
			if info.LinkTarget == "" {
				continue
			}
			err := objstore.CheckLinkSelected(b, info, isSelected)
			_, isNamed := slices.BinarySearch(r.keys[b], info.Key)
			if _, isSafe := objstore.LinkDestination(info.Key, info.LinkTarget); isNamed && !isSafe {
				err = objstore.LinkError(keyURI(b, info.Key), info.LinkTarget, "")
			}
			if err != nil {
				r.report(b, info.Key, reasonLink, pull.DetailFor(err))
			}
		}
	}
}
