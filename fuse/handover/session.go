package handover

import (
	"errors"
	"os"
)

// A Session holds the descriptors of one mount. A caller that obtains a Session from the keeper must close it.
type Session struct {
	ID       uint64   // assigned by the keeper
	Dir      string   // mount point
	Device   string   // "major:minor"
	Dev      *os.File // /dev/fuse; nil in the result of Client.List
	Area     *os.File // see OpenArea
	Listings *os.File // directory entry log; nil if it is stored in Area
}

// Close closes the session's files. It closes all of them even after an error.
func (s *Session) Close() error {
	var errs []error
	for _, f := range []**os.File{&s.Dev, &s.Area, &s.Listings} {
		if *f != nil {
			errs = append(errs, (*f).Close())
			*f = nil
		}
	}
	return errors.Join(errs...)
}

// Ended reports whether the mount was unmounted or aborted.
func (s *Session) Ended() bool {
	gone := false
	if raw, err := s.Dev.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { gone = ended(int(fd)) })
	}
	return gone
}

// descriptors returns the descriptors of the non-nil files in wire order.
func (s *Session) descriptors() ([]int, error) {
	var all []int
	for _, f := range []*os.File{s.Dev, s.Area, s.Listings} {
		if f == nil {
			continue
		}
		raw, err := f.SyscallConn()
		if err != nil {
			return nil, err
		}
		if err := raw.Control(func(fd uintptr) { all = append(all, int(fd)) }); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// sessionOf takes ownership of the files in m. withDev reports whether they include /dev/fuse.
func sessionOf(m message, withDev bool) (Session, error) {
	s := Session{ID: m.id, Dir: m.text(0), Device: m.text(1)}
	want := 1
	if withDev {
		want = 2
	}
	if n := len(m.files); n < want || n > want+1 {
		m.closeFiles()
		return s, errMessage
	}
	files := m.files
	if withDev {
		s.Dev = fileOf(files[0], "/dev/fuse")
		files = files[1:]
	}
	s.Area = fileOf(files[0], "shardwell-session")
	if len(files) > 1 {
		s.Listings = fileOf(files[1], "names.log")
	}
	return s, nil
}
