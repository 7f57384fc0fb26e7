package archive

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/write/journal"
)

const (
	// maxRecordBytes holds two keys and the short fields of an operation.
	maxRecordBytes = 2*journal.MaxKeyBytes + 512
	// intentTimeout is how long the queue waits for a writer's rename(2). A writer that turns out to be
	// only slow adds its change again, so the value does not affect what is archived.
	intentTimeout = 10 * time.Second
)

var (
	errDamaged = errors.New("is not a valid entry: remove it to continue without that change")
	errPurged  = errors.New("was deleted by another program: continue without it with `shardwell sync --discard`")
)

// An entry is a change in a queue. Its keys are relative to the mounted directory, and its Kind is:
//
//	Put      Key was stored from the temporary file Blob.ID in the same directory
//	Copy     the file From was renamed to Key
//	MakeDir  the directory From was renamed to Key
//	Delete   Key was the old name of a file that has been stored under a new one
//
// ID is the name of the entry, which starts with its stamp. After is the time on the queue's clock at
// which the change started: it must follow the entries with a stamp up to that.
type entry struct {
	journal.Op
	isMade bool // the writer has confirmed the change
}

// stampPrefix returns the start of the names with a stamp. Names sort by their stamps.
func stampPrefix(stamp uint64) string { return fmt.Sprintf("%016x-", stamp) }

// stampOf returns the stamp in the name of an entry, or 0 for any other name.
func stampOf(name string) uint64 {
	digits, _, _ := strings.Cut(name, "-")
	stamp, _ := strconv.ParseUint(digits, 16, 64)
	if !strings.HasPrefix(name, stampPrefix(stamp)) {
		return 0
	}
	return stamp
}

func (e *entry) path(name string) string { return path.Join(changesDir, e.ID, name) }

// source returns where the content was before the change, or "" if the change has none.
func (e *entry) source() string {
	if e.Blob.ID != "" {
		return path.Join(path.Dir(e.Key), e.Blob.ID)
	}
	return e.From
}

func (e *entry) isValid() bool {
	switch e.Kind {
	case journal.Put, journal.Delete:
		return e.From == ""
	case journal.Copy, journal.MakeDir:
		from := e.From + "/"
		to := e.Name() + "/"
		return e.From != "" && !strings.HasPrefix(from, to) && !strings.HasPrefix(to, from)
	}
	return false
}

// add durably appends an intent, with links to the files at source, which it returns. It sets e.ID.
//
// The system calls are: link each file, fsync each directory of links, write and fsync the record, fsync
// the entry, rename it into the queue, fsync the queue, and write and fsync the clock.
func (q *queue) add(e *entry, source string) (files []file, clock uint64, err error) {
	id := rand.Text()
	draft := path.Join(scratchDir, id)
	if err := q.root.Mkdir(draft, 0o700); err != nil {
		return nil, 0, err
	}
	defer func() {
		if err != nil {
			_ = q.root.RemoveAll(draft) // a leader tries again
		}
	}()
	if source != "" {
		files, err = q.link(e, source, path.Join(draft, dataName))
		if err != nil {
			return nil, 0, err
		}
	}
	e.Time = time.Now().UnixNano()
	record := journal.State{Ops: []journal.Op{e.Op}}
	err = errors.Join(q.create(path.Join(draft, intentName), record.Encode(journal.Config{})), syncDir(q.root, draft))
	if err != nil {
		return nil, 0, err
	}
	clock, err = q.clock()
	if err != nil {
		return nil, 0, err
	}
	e.ID = stampPrefix(clock+1) + id
	if err := q.root.Rename(draft, e.path("")); err != nil {
		return nil, 0, err
	}
	err = syncDir(q.root, changesDir)
	if err == nil {
		clock, err = q.tick()
	}
	if err != nil {
		return nil, 0, errors.Join(err, q.remove(e.ID))
	}
	return files, clock, nil
}

// link durably links the files at source in the mounted directory to data in the queue. It sets e.Size.
func (q *queue) link(e *entry, source, data string) ([]file, error) {
	files, err := listFiles(q.tree, source)
	if err != nil {
		return nil, err
	}
	e.Size = 0
	dirs := make(map[string]bool)
	for _, f := range files {
		if err := q.checkName(e.Name() + f.suffix); err != nil {
			return nil, err
		}
		parent := path.Dir(data + f.suffix)
		if f.suffix != "" && !dirs[parent] {
			if err := q.root.MkdirAll(parent, 0o700); err != nil {
				return nil, err
			}
			for ; len(parent) >= len(data); parent = path.Dir(parent) {
				dirs[parent] = true
			}
		}
		err := q.tree.Link(source+f.suffix, path.Join(q.queueName(), data)+f.suffix)
		if err == nil {
			e.Size += f.Size()
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	for name := range dirs {
		if err := syncDir(q.root, name); err != nil {
			return nil, err
		}
	}
	return files, nil
}

// confirm records that the change has been made. It fails with [fs.ErrNotExist] if the leader has
// stopped waiting for that. It needs no sync, because resolve comes to the same result.
func (q *queue) confirm(e *entry) error { return q.root.Rename(e.path(intentName), e.path(changeName)) }

// read returns an entry, or nil if it has been withdrawn. The error may match errDamaged or errPurged.
func (q *queue) read(name string) (*entry, error) {
	e := &entry{Op: journal.Op{ID: name}}
	f, _, err := openRegular(q.root, e.path(intentName), os.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		e.isMade = true
		f, _, err = openRegular(q.root, e.path(changeName), os.O_RDONLY)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, q.checkPurged(e, withdrawnName)
	} else if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxRecordBytes))
	if err != nil {
		return nil, err
	}
	record, err := journal.Decode(data, journal.Config{})
	if err == nil && len(record.Pending()) == 1 {
		e.Op = record.Pending()[0]
		e.ID = name
		if e.isValid() {
			return e, nil
		}
	}
	return nil, fmt.Errorf("%s %w", path.Join(q.queuePath(), changesDir, name), errDamaged)
}

// checkPurged returns an error that matches errPurged if e is in the queue but lacks the file name. Scratch
// file systems delete old files, and so does a user who needs space.
func (q *queue) checkPurged(e *entry, name string) error {
	if _, err := q.root.Lstat(e.path(name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if _, err := q.root.Lstat(e.path("")); err != nil {
		return ignore(err, fs.ErrNotExist)
	}
	return fmt.Errorf("a file in %s %w", path.Join(q.queuePath(), e.path("")), errPurged)
}

// resolve returns an entry whose change has been made. If it has not, resolve removes the entry and
// returns nil. It waits for the writer for up to intentTimeout. The error may be one of [queue.read].
func (q *queue) resolve(ctx context.Context, name string) (*entry, error) {
	start := time.Now()
	for attempt := 0; ; attempt++ {
		e, err := q.read(name)
		switch {
		case err != nil:
			return nil, err
		case e == nil:
			return nil, q.remove(name)
		case e.isMade && e.Size > 0 && e.Kind != journal.MakeDir: // a trim may take files from a directory
			return e, q.checkPurged(e, dataName)
		case e.isMade:
			return e, nil
		case max(time.Since(start), time.Since(time.Unix(0, e.Time))) < intentTimeout:
			err = backoff.Sleep(ctx, backoff.Exponential(time.Millisecond, pollInterval, attempt))
		default:
			err = q.decide(e)
		}
		if err != nil {
			return nil, err
		}
	}
}

// decide confirms or withdraws the intent of a writer that does not respond, unless the writer is
// first. Content that is no longer at its source has been moved, although it may have been deleted since.
func (q *queue) decide(e *entry) error {
	files, err := listFiles(q.root, e.path(dataName))
	if err != nil {
		return err
	}
	atSource, sourceErr := q.anyAt(e.source(), files)
	atKey, keyErr := q.anyAt(e.Name(), files)
	switch {
	case sourceErr != nil || keyErr != nil:
		return errors.Join(sourceErr, keyErr)
	case atSource && !atKey:
		return ignore(q.root.Rename(e.path(intentName), e.path(withdrawnName)), fs.ErrNotExist)
	}
	return ignore(q.confirm(e), fs.ErrNotExist)
}

// A presence says what has become of a linked file in the mounted directory.
type presence int

const (
	present presence = iota
	replaced
	missing
)

// find compares f with the file that has its suffix below top in the mounted directory.
func (q *queue) find(top string, f file) (presence, error) {
	info, err := q.tree.Lstat(top + f.suffix)
	errno, isErrno := errors.AsType[syscall.Errno](err)
	switch {
	case errno == syscall.ENOENT || errno == syscall.ENOTDIR || errno == syscall.ELOOP:
		return missing, nil
	case err != nil && !isErrno: // a parent is now a symbolic link that leaves the directory
		return missing, nil
	case err != nil || os.SameFile(info, f.FileInfo):
		return present, err
	}
	return replaced, nil
}

// anyAt reports whether one of files is present below top.
func (q *queue) anyAt(top string, files []file) (bool, error) {
	for _, f := range files {
		p, err := q.find(top, f)
		if p == present {
			return err == nil, err
		}
	}
	return false, nil
}

func sameFiles(a, b []file) bool {
	return slices.EqualFunc(a, b, func(a, b file) bool {
		return a.suffix == b.suffix && os.SameFile(a.FileInfo, b.FileInfo)
	})
}
