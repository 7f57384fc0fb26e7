package archive

import (
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// The layout of the work directory. Its name starts like that of a temporary file, so that no mount lists it.
// Removing it loses nothing. Any writer of the tree can forge it, so all paths are resolved within the tree.
//
//	status              the copier and its progress
//	request-ID          asks the copier to catch up
//	done-request-ID     the same file, once it has
//	links-ID/           hard links to the files of a pass
const (
	workPrefix    = objstore.TempPrefix + "archive-"
	statusName    = "status"
	requestPrefix = "request-"
	answerPrefix  = "done-"
	linksPrefix   = "links-"
)

// maxStatusBytes allows for an error that quotes the longest key several times.
const maxStatusBytes = 12 << 10

// A status is the content of the status file, which tells the mounts which of them is the copier. It only avoids
// duplicate work, so the file needs neither a lock nor a sync.
type status struct {
	Copier    string // the ID of a client, or "" if any may take over
	Heartbeat int64  // changes at least every idlePoll
	backlog
}

// A backlog describes the files that the archive lacks.
type backlog struct {
	Files int
	Bytes int64
	Since int64  // when the files were found missing, in Unix seconds; not reset while passes fail
	Error string // of the last pass
}

func (b *backlog) set(files []file) {
	if b.Error == "" || b.Files == 0 {
		b.Since = time.Now().Unix()
	}
	b.Files = len(files)
	b.Bytes = 0
	for _, f := range files {
		b.Bytes += f.size
	}
}

func (b *backlog) remove(f file) {
	b.Files = max(0, b.Files-1)
	b.Bytes = max(0, b.Bytes-f.size)
	b.Error = ""
}

// readStatus returns the zero status if the file is missing or damaged.
func readStatus(tree *os.Root, workDir string) (s status) {
	f, err := tree.OpenFile(path.Join(workDir, statusName), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return status{}
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() || json.NewDecoder(io.LimitReader(f, maxStatusBytes)).Decode(&s) != nil {
		return status{}
	}
	return s
}

func writeStatus(tree *os.Root, workDir string, s status) error {
	data, _ := json.Marshal(s) // cannot fail
	draft := path.Join(workDir, objstore.TempPrefix+rand.Text())
	err := create(tree, draft, data)
	if err == nil {
		err = tree.Rename(draft, path.Join(workDir, statusName))
	}
	if err != nil {
		_ = tree.Remove(draft)
	}
	return err
}

// create makes a file in the work directory. It never opens an existing one, which could be another user's link.
func create(tree *os.Root, name string, data []byte) error {
	dirErr := tree.MkdirAll(path.Dir(name), 0o700)
	f, err := tree.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return cmp.Or(dirErr, err)
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}
