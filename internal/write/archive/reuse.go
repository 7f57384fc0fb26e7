package archive

import (
	"bytes"
	"context"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/objstore"
)

const (
	// outdatedSuffix is added to the name of a withdrawn marker. It may be no marker at all, so it is not deleted.
	outdatedSuffix = ".outdated"
	// tailBytes is how much of an object is read to tell a log from a rewritten file.
	tailBytes = 4 << 10
)

// marksItsDirectory reports whether f may be the marker of the files beside it, like "done". A name like
// "step-1.done" or "latest" stands for one of several checkpoints.
func (f file) marksItsDirectory() bool {
	base := path.Base(f.name)
	isPointer := strings.HasPrefix(base, "latest") || strings.HasPrefix(base, "last")
	return f.isSmallOrIndex() && !f.isNumbered() && !isPointer && !strings.HasSuffix(base, outdatedSuffix)
}

// withdrawMarkers renames the outdated markers of each subdirectory in which files will overwrite data. tree is
// from a later scan than files.
func (m *mirror) withdrawMarkers(ctx context.Context, files []file, tree map[string]file, links string) error {
	if m.capabilities.DeniesDeletion() {
		return nil
	}
	overwrites := make(map[string][]file)
	var firsts []file // of each directory
	for _, f := range files {
		dir := path.Dir(f.name)
		if dir == "." || m.object(f.name).Size == 0 || f.marksItsDirectory() {
			continue
		}
		if overwrites[dir] == nil {
			firsts = append(firsts, f)
		}
		overwrites[dir] = append(overwrites[dir], f)
	}
	return forEach(ctx, firsts, func(f file) error {
		dir := path.Dir(f.name)
		markers, err := m.outdatedMarkers(ctx, dir, tree)
		isData := func(f file) bool { return !m.isAppend(ctx, f, links) }
		if err != nil || len(markers) == 0 || !slices.ContainsFunc(overwrites[dir], isData) {
			return err
		}
		for _, marker := range markers {
			if err := m.withdraw(ctx, marker); err != nil {
				return err
			}
		}
		return nil
	})
}

// outdatedMarkers returns the archive's markers of dir that the job has deleted or replaced.
func (m *mirror) outdatedMarkers(ctx context.Context, dir string, tree map[string]file) ([]objstore.Info, error) {
	store, err := m.store(ctx)
	if err != nil {
		return nil, err
	}
	var markers []objstore.Info
	for req := (objstore.ListRequest{Prefix: m.access.Prefix + dir + "/", Delimiter: "/"}); ; {
		page, err := store.List(ctx, req)
		for _, object := range page.Objects {
			f := file{name: strings.TrimPrefix(object.Key, m.access.Prefix), size: object.Size}
			if object.Key != req.Prefix && f.marksItsDirectory() && m.lacks(tree[f.name]) {
				markers = append(markers, object)
			}
		}
		if err != nil || page.Next == "" {
			return markers, err
		}
		req.Token = page.Next
	}
}

// isAppend reports whether f is known to continue its object.
func (m *mirror) isAppend(ctx context.Context, f file, links string) bool {
	old := m.object(f.name)
	store, err := m.store(ctx)
	if err != nil || f.size <= old.Size {
		return false
	}
	source, err := m.open(f, links)
	if err != nil {
		return false
	}
	defer source.Close()
	n := min(old.Size, tailBytes)
	body, err := store.Get(ctx, m.access.Prefix+f.name, old.ETag, old.Size-n, n)
	if err != nil {
		return false
	}
	defer body.Close()
	want, wantErr := io.ReadAll(io.LimitReader(body, n))
	got, gotErr := io.ReadAll(io.NewSectionReader(source.File, old.Size-n, n))
	return wantErr == nil && gotErr == nil && bytes.Equal(got, want)
}

func (m *mirror) withdraw(ctx context.Context, marker objstore.Info) error {
	w, err := m.writer()
	if err != nil {
		return err
	}
	if err := w.Delete(ctx, marker.Key+outdatedSuffix, ""); err != nil {
		return err
	}
	m.remember(strings.TrimPrefix(marker.Key, m.access.Prefix), objstore.Info{})
	_, err = w.Move(ctx, marker, marker.Key+outdatedSuffix, "")
	return err
}
