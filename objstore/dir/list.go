package dir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/shardwell/shardwell/objstore"
)

// maxPageEntries matches the S3 limit.
const maxPageEntries = 1000

// List implements [objstore.Store]. Names are sorted bytewise, and a token is the last name of the
// previous page. Empty directories appear as prefixes.
func (s *Store) List(ctx context.Context, req objstore.ListRequest) (objstore.Page, error) {
	if req.Delimiter != "" && req.Delimiter != "/" {
		return objstore.Page{}, fail(objstore.OpList, req.Prefix,
			fmt.Errorf("delimiter %q: %w", req.Delimiter, objstore.ErrInvalid))
	}
	limit := req.Limit
	if limit <= 0 || limit > maxPageEntries {
		limit = maxPageEntries
	}
	w := &walk{ctx: ctx, store: s, req: req, limit: limit}
	if err := w.start(); err != nil && !errors.Is(err, errFull) {
		return objstore.Page{}, fail(objstore.OpList, req.Prefix, err)
	}
	return w.page, nil
}

// errFull stops a walk.
var errFull = errors.New("page is full")

// A walk builds one page.
type walk struct {
	ctx   context.Context
	store *Store
	req   objstore.ListRequest
	limit int
	page  objstore.Page
	last  string // last name added
}

// start walks the directory that contains the prefix.
func (w *walk) start() error {
	root, err := w.store.identify(".")
	if err != nil {
		return fmt.Errorf("%w: %w", objstore.ErrNoBucket, err)
	}
	base := w.req.Prefix[:strings.LastIndexByte(w.req.Prefix, '/')+1]
	above := []fileID{root}
	for i := range len(base) {
		if base[i] != '/' {
			continue
		}
		if checkKey(base[:i]) != nil {
			return nil // no file can match
		}
		id, err := w.store.identify(base[:i])
		if err != nil {
			return ignoreMissing(err)
		}
		above = append(above, id)
	}
	return w.dir(base, above)
}

// ignoreMissing returns nil if err means that the file does not exist.
func ignoreMissing(err error) error {
	if classOf(err) == objstore.ErrNotExist {
		return nil
	}
	return err
}

// dir adds the entries of dir, which is empty or ends in a slash. above lists dir and its
// ancestors.
func (w *walk) dir(dir string, above []fileID) error {
	namePrefix := ""
	if len(w.req.Prefix) > len(dir) {
		namePrefix = w.req.Prefix[len(dir):]
	}
	from := namePrefix
	if rest, ok := strings.CutPrefix(w.req.Token, dir); ok && w.req.Token != "" {
		if cut := strings.IndexByte(rest, '/'); cut >= 0 {
			rest = rest[:cut+1]
		}
		from = max(from, rest)
	}
	here, err := follow(w.store, cmp.Or(strings.TrimSuffix(dir, "/"), "."), w.store.root.OpenRoot)
	if err != nil {
		return ignoreMissing(err)
	}
	defer here.Close()
	for {
		names, more, err := w.store.scan.names(w.ctx, w.store, dir, namePrefix, from, w.req.Token == "")
		if err != nil {
			return ignoreMissing(err)
		}
		for _, name := range names {
			if err := w.entry(here, dir, name, above); err != nil {
				return err
			}
		}
		if !more {
			return nil
		}
		from = names[len(names)-1] + "\x00"
	}
}

// entry adds one entry of dir, which is open as here, recursively if there is no delimiter.
func (w *walk) entry(here *os.Root, dir, base string, above []fileID) error {
	if err := w.ctx.Err(); err != nil {
		return err
	}
	name := dir + base
	token := w.req.Token
	isDir := strings.HasSuffix(name, "/")
	if isDir && w.req.Delimiter == "" {
		if token != "" && name <= token && !strings.HasPrefix(token, name) {
			return nil
		}
		return w.below(name, above)
	}
	if token != "" && name <= token {
		return nil
	}
	if isDir {
		return w.add(name, func() { w.page.Prefixes = append(w.page.Prefixes, name) })
	}
	info, err := here.Lstat(base) // one system call instead of one per path element
	if err == nil && info.Mode()&fs.ModeSymlink != 0 {
		info, err = w.store.stat(name)
		if classOf(err) == objstore.ErrNotExist {
			if link, ok := w.store.realLink(name); ok {
				return w.addObject(link)
			}
		}
		if classOf(err) != nil {
			return w.add(name, func() { w.page.Skipped = append(w.page.Skipped, name) })
		}
	}
	if err != nil || !info.Mode().IsRegular() {
		return ignoreMissing(err)
	}
	return w.addObject(w.store.infoOf(name, info))
}

func (w *walk) addObject(info objstore.Info) error {
	return w.add(info.Key, func() { w.page.Objects = append(w.page.Objects, info) })
}

// add calls put unless the page is full.
func (w *walk) add(name string, put func()) error {
	entries := len(w.page.Objects) + len(w.page.Prefixes)
	if entries == w.limit || entries+len(w.page.Skipped) == maxPageEntries {
		w.page.Next = w.last
		return errFull
	}
	put()
	w.last = name
	return nil
}

// below walks a subdirectory unless it is its own ancestor through a symbolic link.
func (w *walk) below(dir string, above []fileID) error {
	id, err := w.store.identify(strings.TrimSuffix(dir, "/"))
	if err != nil {
		return ignoreMissing(err)
	}
	if slices.Contains(above, id) {
		return nil
	}
	return w.dir(dir, append(above[:len(above):len(above)], id))
}

// A fileID identifies a directory.
type fileID struct{ dev, inode uint64 }

func (s *Store) identify(name string) (fileID, error) {
	info, err := s.stat(name)
	if err != nil {
		return fileID{}, err
	}
	if !info.IsDir() {
		return fileID{}, &fs.PathError{Op: "stat", Path: name, Err: syscall.ENOTDIR}
	}
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return fileID{}, fmt.Errorf("stat %q: no inode", name)
	}
	return fileID{uint64(st.Dev), st.Ino}, nil
}
