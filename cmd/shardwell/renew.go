package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
)

// renewInterval is how often a renewer looks for new keys and for the end of its mount. Neither
// costs a request.
const renewInterval = time.Second

// renewerLog returns the path of the log file for a renewer whose initial keys are first. The renewer locks that file,
// so repeating a mount command does not start a second renewer.
func (m *mounter) renewerLog(first auth.Credentials) (path string, err error) {
	socket := m.cfg.ControlSocket
	if unix.Access(filepath.Dir(socket), unix.W_OK) != nil { // a shared node
		socket, err = privateSocket()
	}
	id := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", m.dir, first.AccessKey, first.SessionToken+string(first.CloudKey)))
	return fmt.Sprintf("%s.renew-%.6x.log", socket, id), err
}

// startRenewer starts a renewer: a background process of this user that keeps the mount's keys current. The node cannot
// do that, because it must not read the caller's profiles or run the caller's programs.
func (m *mounter) startRenewer(current auth.Credentials) error {
	path, err := m.renewerLog(current)
	if err != nil {
		return err
	}
	log, err := lockLog(path)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil
	}
	if err != nil {
		return err
	}
	defer log.Close()
	child, err := m.backgroundCommand(roleRenewer, log)
	if err != nil {
		return err
	}
	stdin, err := child.StdinPipe()
	if err != nil {
		return err
	}
	if err := child.Start(); err != nil {
		return err
	}
	return errors.Join(json.NewEncoder(stdin).Encode(current), stdin.Close())
}

// runRenewer sends changed keys to the node until the mount ends, another command replaces its
// credentials, or ctx is done.
func (m *mounter) runRenewer(ctx context.Context) error {
	var current auth.Credentials
	if err := json.NewDecoder(m.s.in).Decode(&current); err != nil {
		return fmt.Errorf("read the mount's credentials: %w", err)
	}
	if path, err := m.renewerLog(current); err == nil {
		defer os.Remove(path)
	}
	log := m.cfg.Logger(m.s.err)
	uri, _ := config.ParseURI(cmp.Or(m.cfg.Archive, m.uri)) // validated with the request
	source, err := auth.NewKeySource(m.cfg.Config, uri.Scheme(), log)
	if err != nil {
		return err
	}
	lastFailure := ""
	for backoff.Sleep(ctx, renewInterval) == nil && isMountedOn(m.dir) {
		next, err := source(ctx)
		if err != nil || next == current { // the source logs its failures
			continue
		}
		err = m.renew(ctx, current, next)
		switch {
		case err == nil:
			current = next
		case errors.Is(err, mount.ErrSuperseded):
			return nil
		case err.Error() != lastFailure:
			lastFailure = err.Error()
			log.Warn("cannot renew the mount's credentials; retrying", "dir", m.dir, "error", err)
		}
	}
	return nil
}

// renew sends new keys to the node. It disconnects afterwards, because a temporary node stays up while it has clients.
func (m *mounter) renew(ctx context.Context, current, next auth.Credentials) error {
	client, err := control.Dial(ctx, m.cfg.ControlSocket)
	if err != nil {
		return err
	}
	defer client.Close()
	return client.Renew(ctx, m.dir, current, next)
}

// isMountedOn reports whether dir has a Shardwell mount. It is true if the mount table is unreadable.
func isMountedOn(dir string) bool {
	entries, err := fuse.Mounts()
	for _, e := range entries {
		if e.Dir == dir && e.Ours() {
			return true
		}
	}
	return err != nil
}
