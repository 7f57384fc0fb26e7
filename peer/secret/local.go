package secret

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"

	"github.com/shardwell/shardwell/peer/mtls"
)

// localDir is shared by all processes of a machine and is writable even in a read-only container.
const localDir = "/dev/shm"

// OpenLocal returns a Keyring for a node that has no secret file. It uses a random secret that only the current user on
// this machine can read. The user's nodes can thus form a cluster on loopback, but other users cannot connect. If the
// secret cannot be shared safely, OpenLocal logs a warning and uses a secret that only this process knows. It fails
// only if the keys cannot be derived.
func OpenLocal(log *slog.Logger) (*Keyring, error) {
	return openLocal(filepath.Join(localDir, fmt.Sprintf("shardwell-%d.secret", os.Geteuid())), log)
}

func openLocal(path string, log *slog.Logger) (*Keyring, error) {
	random := []byte(rand.Text() + rand.Text())
	keys, err := share(path, random)
	if err != nil {
		log.Warn("cannot share a secret with other nodes on this machine; set --secret-file to form a cluster",
			"file", path, "error", err)
		keys, err = Parse(random)
		if err != nil {
			return nil, err
		}
	}
	bundle, err := mtls.Derive(mtls.PeerName, keys.authority)
	if err != nil {
		return nil, err
	}
	k := &Keyring{tls: mtls.New(bundle)}
	k.current.Store(&loaded{keys: keys})
	return k, nil
}

// share atomically creates path with the given secret unless it exists, and returns its keys. The
// directory is world-writable, so the file is trusted only if no other user can have created it.
func share(path string, secret []byte) (Set, error) {
	temp := path + "." + rand.Text()
	defer os.Remove(temp)
	if err := os.WriteFile(temp, secret, 0o600); err != nil {
		return Set{}, err
	}
	if err := os.Link(temp, path); err != nil && !errors.Is(err, fs.ErrExist) {
		return Set{}, err
	}
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return Set{}, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return Set{}, err
	}
	if info.Mode() != 0o600 || int(info.Sys().(*syscall.Stat_t).Uid) != os.Geteuid() {
		return Set{}, errors.New("not a regular file with mode 0600 that this user owns")
	}
	data, err := io.ReadAll(io.LimitReader(f, MaxFileBytes+1))
	if err != nil {
		return Set{}, err
	}
	return Parse(data)
}
