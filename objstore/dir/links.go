package dir

import (
	"io/fs"
	"os"
	"strings"
	"syscall"
)

// maxLinks is the number of symbolic links that os.Root follows in one path.
const maxLinks = 8

// follow calls op, a method of s.root, for name. os.Root refuses all absolute links, so follow resolves
// those that stay inside the root. It is still os.Root that confines the access.
func follow[T any](s *Store, name string, op func(string) (T, error)) (T, error) {
	result, err := op(name)
	if !isEscape(err) {
		return result, err
	}
	for range maxLinks {
		next, ok := s.expandLink(name)
		if !ok {
			return result, err
		}
		name = next
		result, err = op(name)
		if !isEscape(err) {
			return result, err
		}
	}
	return result, &fs.PathError{Op: "open", Path: name, Err: syscall.ELOOP}
}

// expandLink replaces the first link in name with its target. It returns false if there is none, or if
// the target is an absolute path outside the root.
func (s *Store) expandLink(name string) (string, bool) {
	start := 0
	for element := range strings.SplitSeq(name, "/") {
		end := start + len(element)
		target, err := s.root.Readlink(name[:end])
		if err != nil {
			start = end + 1
			continue
		}
		if !strings.HasPrefix(target, "/") {
			return name[:start] + target + name[end:], true
		}
		for _, root := range []string{s.path, s.realPath} {
			rest, ok := strings.CutPrefix(target, strings.TrimRight(root, "/"))
			if ok && (rest == "" || rest[0] == '/') {
				return "." + rest + name[end:], true
			}
		}
		break
	}
	return "", false
}

func (s *Store) stat(name string) (fs.FileInfo, error) { return follow(s, name, s.root.Stat) }

// open opens name for reading. O_NONBLOCK keeps the open of a FIFO from blocking.
func (s *Store) open(name string, flags int) (*os.File, error) {
	return follow(s, name, func(name string) (*os.File, error) {
		return s.root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK|flags, 0)
	})
}
