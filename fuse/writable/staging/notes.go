package staging

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// notesDirName is the subdirectory of an area for notes. A process holds a shared flock on its own.
const notesDirName = "notes"

// maxNoteAge is the age at which [Area.RemoveOrphans] deletes a note. By then, every mount of a
// prefix aborts its unfinished uploads without one.
const maxNoteAge = 24 * time.Hour

// maxLeftNotes bounds the unresolved notes that a process leaves, because no tenant is charged for them.
const maxLeftNotes = 256

// A Note tells a later process what to clean up if this one cannot, such as an unfinished upload.
// It is not synced.
type Note struct {
	area  *Area
	file  *os.File
	space *space
}

// WriteNote saves a short text under a topic, which must be a valid file name. It charges tenant, but
// does not wait for space. It returns the errors of the file system. The caller must call Remove or
// Leave.
func (a *Area) WriteNote(tenant, topic, text string) (*Note, error) {
	name := filepath.Join(a.Dir, notesDirName, topic+"."+rand.Text())
	fd, err := unix.Open(a.Dir, unix.O_RDWR|unix.O_TMPFILE|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, os.NewSyscallError("open", err)
	}
	file := os.NewFile(uintptr(fd), name)
	_, err = file.WriteString(text)
	if err == nil {
		err = linkLocked(file, name)
	}
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	s := a.newSpace(a.Disks()[0], tenant)
	s.files.Force(0, 1)
	s.force(int64(len(text)))
	return &Note{a, file, s}, nil
}

// Remove deletes the note.
func (n *Note) Remove() {
	_ = os.Remove(n.file.Name()) // a later process then repeats the clean-up
	n.close()
}

// Leave closes the note and keeps it on disk for [Area.ResolveNotes]. If this process has already left 256 unresolved
// notes, Leave deletes the note instead.
func (n *Note) Leave() {
	if n.area.leftNotes.Add(1) > maxLeftNotes {
		n.area.leftNotes.Add(-1)
		n.Remove()
		return
	}
	n.close()
}

func (n *Note) close() {
	_ = n.file.Close() // the text has been written
	n.space.release()
}

// ResolveNotes calls resolve for each abandoned note on topic. A note is abandoned once [Note.Leave] was called or its
// process has ended. ResolveNotes deletes each note for which resolve succeeds, and returns the joined errors.
func (a *Area) ResolveNotes(ctx context.Context, topic string, resolve func(text string) error) error {
	resolved, err := removeUnused(ctx, filepath.Join(a.Dir, notesDirName), topic+".", func(file *os.File) error {
		var text strings.Builder
		if _, err := io.Copy(&text, file); err != nil {
			return err
		}
		return resolve(text.String())
	})
	a.leftNotes.Add(-int64(resolved))
	return err
}

// removeOldNotes takes no locks, which would make ResolveNotes miss a note.
func (a *Area) removeOldNotes() error {
	dir := filepath.Join(a.Dir, notesDirName)
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		info, statErr := e.Info()
		if statErr == nil && time.Since(info.ModTime()) > maxNoteAge {
			err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
		}
	}
	return err
}
