package warm

import (
	"bytes"
	"compress/gzip"
	"errors"
	"iter"
	"slices"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm/pattern"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// An administrator's target is listed and read with the nodes' credentials, so it names the nodes' copy of the data.
// What tenants read with their own is cached in other scopes of the same bucket; see [objstore.Bucket]. The nodes may
// have no access to that data, so the code for the tenants' copy uses only the names in the sources.

const (
	// maxComparedNames bounds the time that a warning about a long list takes.
	maxComparedNames = 4096
	// maxNotes bounds Status.TenantMounts and Status.Kept.
	maxNotes = 16
)

// A sourceName is one name or wildcard pattern in the sources of a target.
type sourceName struct {
	evict.Dataset                       // in the nodes' scope; for a pattern, its literal prefix
	match         func(key string) bool // nil unless it is a pattern; it then names an object or a directory
}

// dir returns the directory that n would be.
func (n sourceName) dir() evict.Dataset {
	if !n.IsDir() && n.match == nil {
		n.Prefix += "/"
	}
	return n.Dataset
}

// sourceNames yields the names in the target's sources and list. It skips invalid ones, which the resolver reports.
func (p *inventory) sourceNames() iter.Seq[sourceName] {
	r := newResolver(p.cfg, nil, nil)
	return func(yield func(sourceName) bool) {
		visit := func(src pattern.Source) error {
			for target := range src.Targets() {
				b, key, err := r.locate(src.Base(), target.Name+target.Glob)
				name := sourceName{Origin: b.Origin, Bucket: b.Name, Prefix: key}
				if target.Glob != "" {
					name.match, name.Prefix = pattern.Matcher(key)
				}
				if err == nil && !yield(name) {
					return errors.New("stopped")
				}
			}
			return nil
		}
		for _, text := range p.target.Sources {
			if src, err := pattern.ParseSource(text); err == nil && visit(src) != nil {
				return
			}
		}
		if lines, err := gzip.NewReader(bytes.NewReader(p.target.List)); err == nil {
			_ = pattern.ReadList(lines, visit)
		}
	}
}

// inTenantScope returns ds in the tenants' default scope, or unchanged if it is in a directory origin.
func inTenantScope(ds evict.Dataset) evict.Dataset {
	ds.Origin = bucketOf(ds).Shared().Origin
	return ds
}

// overlap reports whether two datasets may have an object in common, in any scope and commit.
func overlap(a, b evict.Dataset) bool {
	a = inTenantScope(a)
	b = inTenantScope(b)
	first := func(ds evict.Dataset) chunk.Object {
		return chunk.Object{Origin: ds.Origin, Bucket: ds.Bucket, Key: ds.Prefix}
	}
	return a.MayCover(first(b)) || b.MayCover(first(a))
}

// tenantMounts returns Status.TenantMounts. It reads only this node's replica of the rules.
func (p *inventory) tenantMounts(action Action) (uris []string) {
	mounts := p.registry.Mounts()
	mounts = slices.DeleteFunc(mounts, func(m dataset.Rule) bool { return m.Tenant == "" })
	if len(mounts) == 0 || action == Unpin || p.evictsBothCopies(action) {
		return nil
	}
	compared := 0
	for name := range p.sourceNames() {
		compared++
		if compared > maxComparedNames || len(uris) >= maxNotes {
			break
		}
		uris = addTenantMounts(uris, mounts, name)
	}
	return uris
}

// addTenantMounts adds the URIs of the mounts that show name from a tenants' copy that is not also the nodes'.
func addTenantMounts(uris []string, mounts []dataset.Rule, name sourceName) []string {
	for _, m := range mounts {
		isSeparate := bucketOf(m.Dataset).IsShared() && m.Dataset.Origin != name.Origin
		if isSeparate && overlap(m.Dataset, name.dir()) {
			uris = addNote(uris, dataset.URI(m.Dataset))
		}
	}
	return uris
}

// addNote inserts text into a sorted list, unless the list has it or is full.
func addNote(notes []string, text string) []string {
	text = printable.String(text)
	i, found := slices.BinarySearch(notes, text)
	if found || len(notes) >= maxNotes {
		return notes
	}
	return slices.Insert(notes, i, text)
}

// withTenantMounts calls act with a version of report that adds uris to each status. If act fails without a status, it
// reports one that has only uris, because the nodes often lack access to the data of tenants.
func withTenantMounts(uris []string, report func(*Status) error, act func(report func(*Status) error) error) error {
	reported := false
	err := act(func(status *Status) error {
		reported = true
		status.TenantMounts = uris
		return report(status)
	})
	if !reported && len(uris) > 0 {
		_ = report(&Status{TenantMounts: uris}) // err matters more
	}
	return err
}
