package archive

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// listName is the object at the top of an archive that lists its incomplete directories.
	listName = ".shardwell-incomplete"
	// listOverhead bounds the memory that each byte of a list takes once it is decoded.
	listOverhead = 16
	// quietTime is how long a directory must be unchanged to leave the list.
	quietTime = time.Second
)

// A list is the content of the object listName.
type list struct {
	Directories []string `json:"directories"` // with their parents, up to "."
	// ID changes with each write of the list, so the ETag changes too. A copier's conditional write therefore fails if
	// another copier has started to upload.
	ID   string `json:"id"`
	etag string // "" if there is no object
}

// addParents adds the directories above a file to dirs.
func addParents(dirs map[string]bool, name string) {
	for name != "." {
		name = path.Dir(name)
		dirs[name] = true
	}
}

// listIncomplete adds the directories above files to the list.
func (m *mirror) listIncomplete(ctx context.Context, files []file) error {
	m.isListCurrent = false
	l, err := m.loadList(ctx)
	if err != nil {
		return err
	}
	dirs := make(map[string]bool)
	for _, dir := range l.Directories {
		dirs[dir] = true
	}
	for _, f := range files {
		addParents(dirs, f.name)
	}
	l.Directories = slices.Sorted(maps.Keys(dirs))
	return m.storeList(ctx, l)
}

// unlistComplete removes a directory from the list if all its files are archived and unchanged since the scan whose
// result is before. A directory that has vanished stays listed, because it may have had more files.
func (m *mirror) unlistComplete(ctx context.Context, before map[string]file) error {
	if m.isListCurrent {
		return nil
	}
	l, err := m.loadList(ctx)
	if err != nil || len(l.Directories) == 0 {
		m.isListCurrent = err == nil
		return err
	}
	_ = backoff.Sleep(ctx, quietTime) // the scan checks ctx
	after, err := m.scan(ctx)
	if err != nil {
		return err
	}
	exists := make(map[string]bool)
	differs := make(map[string]bool)
	for _, files := range []map[string]file{before, after} {
		for name, f := range files {
			addParents(exists, name)
			if before[name] != after[name] || m.lacks(f) {
				addParents(differs, name)
			}
		}
	}
	listed := len(l.Directories)
	l.Directories = slices.DeleteFunc(l.Directories, func(dir string) bool { return exists[dir] && !differs[dir] })
	if len(l.Directories) < listed {
		err = m.storeList(ctx, l)
	}
	m.isListCurrent = err == nil && len(differs) == 0
	return err
}

func (m *mirror) loadList(ctx context.Context) (list, error) {
	store, err := m.store(ctx)
	if err != nil {
		return list{}, err
	}
	object, err := store.Head(ctx, m.access.Prefix+listName)
	l := list{etag: object.ETag}
	if errors.Is(err, objstore.ErrNotExist) {
		return list{}, nil
	} else if err != nil || object.Size == 0 {
		return l, err
	}
	if !m.listMemory.Set(listOverhead * min(object.Size, chunk.MaxObjectBytes)) {
		return l, fmt.Errorf("%s is too large for its tenant's share of --memory", listName)
	}
	body, err := store.Get(ctx, m.access.Prefix+listName, object.ETag, 0, object.Size)
	if err != nil {
		return l, err
	}
	defer body.Close()
	if err := json.NewDecoder(io.LimitReader(body, object.Size)).Decode(&l); err != nil {
		return l, fmt.Errorf("read %s; if it is damaged, delete it: %w", listName, err)
	}
	return l, nil
}

// storeList writes l if the list is unchanged since l was loaded. It never deletes an empty list, because credentials
// may lack the right to delete, and some servers refuse to create an object conditionally over a delete marker.
func (m *mirror) storeList(ctx context.Context, l list) error {
	w, err := m.writer()
	if err != nil {
		return err
	}
	key := m.access.Prefix + listName
	l.ID = rand.Text()
	data, _ := json.Marshal(l) // cannot fail
	_, err = w.Put(ctx, key, io.NewSectionReader(bytes.NewReader(data), 0, int64(len(data))), l.etag, objstore.Saved{})
	return err
}
