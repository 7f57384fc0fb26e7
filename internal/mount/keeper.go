package mount

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/internal/config"
)

const (
	reconnectInterval = 500 * time.Millisecond
	// heartbeatInterval lets the keeper detect a hung node well within its reconnect timeout.
	heartbeatInterval = 15 * time.Second
	maxCrashLogBytes  = 4 << 10
	// idleAcquireTimeout is ample for the keeper to hand over mounts that no other process serves.
	idleAcquireTimeout = 2 * time.Second
)

// A TakeOver selects what [Acquire] does if another daemon process is still serving the mounts.
type TakeOver string

// Takeover modes.
const (
	TakeOverWait  TakeOver = "wait"  // wait for the other process to exit
	TakeOverNow   TakeOver = "now"   // request that it exit, then wait
	TakeOverCheck TakeOver = "check" // only verify that the mounts can be resumed
)

// A registration identifies a mount within one connection to the keeper.
type registration struct {
	client *handover.Client
	id     uint64
}

// A Keeper is a node's exclusive connection to shardwell-keeper. A nil *Keeper is valid and
// holds no mounts.
type Keeper struct {
	socket string
	name   string // identifies this process in the keeper's log
	log    *slog.Logger

	client atomic.Pointer[handover.Client] // nil while disconnected

	inherited     []handover.Session // mounts of the previous process
	inheritedFrom *handover.Client
	crashed       bool // the previous process crashed
}

// Acquire connects to the keeper that cfg names, and blocks until no other process serves the keeper's mounts.
//
// If another process is serving, Acquire first verifies that this build can resume every mount. An incompatible upgrade
// therefore fails without disturbing the old process. If no process is serving, the check fails only for mounts that
// belong to another node.
//
// Acquire returns a nil Keeper if no keeper is configured or mode is [TakeOverCheck]. In the other modes, an
// unreachable keeper is not an error: [Manager.WatchKeeper] connects to it later.
func Acquire(ctx context.Context, cfg config.Config, mode TakeOver, version string, log *slog.Logger) (*Keeper, error) {
	if cfg.KeeperSocket == "" {
		return nil, nil
	}
	k := &Keeper{socket: cfg.KeeperSocket, name: fmt.Sprintf("shardwell %s (pid %d)", version, os.Getpid()), log: log}
	err := k.acquire(ctx, cfg, mode)
	if err != nil || mode == TakeOverCheck {
		k.Close()
		return nil, err
	}
	k.inheritedFrom = k.connection()
	k.crashed, err = rotateCrashLog(cfg.ControlSocket+".crash", log)
	if err != nil {
		log.Warn("crash detection disabled", "error", err)
	}
	return k, nil
}

func (k *Keeper) acquire(ctx context.Context, cfg config.Config, mode TakeOver) error {
	client, err := handover.Dial(k.socket, k.name)
	if errors.Is(err, handover.ErrNoKeeper) && mode != TakeOverCheck {
		k.log.Warn("keeper unreachable; mounts will not survive a restart until it starts",
			"socket", k.socket, "problem", "keeper")
		return nil
	}
	if err != nil {
		return err
	}
	k.client.Store(client)
	sessions, err := client.List()
	defer closeSessions(sessions)
	if err != nil {
		return err
	}
	var problems []error
	for i := range sessions {
		if err := checkResumable(cfg, &sessions[i], k.log); err != nil {
			problems = append(problems, fmt.Errorf("cannot resume the mount on %s: %w: %s",
				sessions[i].Dir, err, "unmount it, or run a compatible version with the same origin settings"))
		}
	}
	isForeign := func(err error) bool { return errors.Is(err, errForeignMount) }
	switch foreign := slices.IndexFunc(problems, isForeign); {
	case foreign >= 0:
		return problems[foreign]
	case len(problems) > 0 && mode == TakeOverCheck:
		return problems[0]
	case len(problems) > 0:
		// Take the mounts only if no process serves them. Manager.Resume reports the bad ones.
		ctx, cancel := context.WithTimeout(ctx, idleAcquireTimeout)
		defer cancel()
		k.inherited, err = client.Acquire(ctx, false)
		if err != nil {
			return problems[0]
		}
		return nil
	case mode == TakeOverCheck:
		return nil
	}
	if len(sessions) > 0 {
		k.log.Info("waiting to take over mounts", "socket", k.socket, "mounts", len(sessions))
	}
	k.inherited, err = client.Acquire(ctx, mode == TakeOverNow)
	return err
}

// rotateCrashLog logs the previous process's crash report, if any, and directs this process's
// crash output to the same file.
func rotateCrashLog(path string, log *slog.Logger) (crashed bool, err error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return false, err
	}
	defer f.Close()
	report := make([]byte, maxCrashLogBytes)
	n, _ := f.ReadAt(report, 0)
	if n > 0 {
		log.Error("previous process crashed", "output", string(report[:n]))
	}
	return n > 0, errors.Join(f.Truncate(0), debug.SetCrashOutput(f, debug.CrashOptions{}))
}

// Close disconnects from the keeper, which lets the next process start. The caller must first
// release the ports and cache directories. Close is idempotent.
func (k *Keeper) Close() {
	if k == nil {
		return
	}
	closeSessions(k.inherited)
	if client := k.client.Swap(nil); client != nil {
		client.Close()
	}
}

func closeSessions(sessions []handover.Session) {
	for i := range sessions {
		_ = sessions[i].Close()
	}
}

// connection returns the current connection to the keeper, or nil.
func (k *Keeper) connection() *handover.Client {
	if k == nil {
		return nil
	}
	return k.client.Load()
}

// registrationOf returns m's registration with the connected keeper, or nil.
func (k *Keeper) registrationOf(m *Mount) *registration {
	if r := m.registration.Load(); r != nil && r.client == k.connection() {
		return r
	}
	return nil
}

func (k *Keeper) holds(m *Mount) bool { return k.registrationOf(m) != nil }

// register deposits m with the connected keeper if necessary and reports that m is being served.
func (k *Keeper) register(m *Mount) {
	client := k.connection()
	if client == nil {
		return
	}
	var err error
	r := k.registrationOf(m)
	if r == nil {
		r, err = deposit(client, m)
	}
	if err == nil {
		err = r.client.Serving(r.id)
	}
	if err != nil {
		k.log.Warn("cannot register mount with the keeper; it may not survive a restart", "dir", m.Dir, "error", err)
	}
}

func deposit(client *handover.Client, m *Mount) (*registration, error) {
	dev, err := m.Session.Device()
	if err != nil {
		return nil, err
	}
	defer dev.Close()
	id, err := client.Deposit(handover.Session{
		Dir: m.Dir, Device: m.Session.DeviceNumber(), Dev: dev, Area: m.state.File(), Listings: m.Session.LogFile(),
	})
	if err != nil {
		return nil, err
	}
	r := &registration{client, id}
	m.registration.Store(r)
	return r, nil
}

func (k *Keeper) unregister(m *Mount) {
	if r := k.registrationOf(m); r != nil {
		m.registration.Store(nil)
		if err := r.client.Drop(r.id); err != nil {
			k.log.Warn("cannot unregister mount from the keeper", "dir", m.Dir, "error", err)
		}
	}
}

// KeeperState returns "connected", "absent", or "" if no keeper is configured.
func (mgr *Manager) KeeperState() string {
	switch k := mgr.cfg.Keeper; {
	case k == nil:
		return ""
	case k.connection() == nil:
		return "absent"
	}
	return "connected"
}

// WatchKeeper sends heartbeats to the keeper and reconnects after it restarts, until ctx is done.
// It calls yield when another process requests a takeover.
func (mgr *Manager) WatchKeeper(ctx context.Context, yield func()) {
	k := mgr.cfg.Keeper
	if k == nil {
		return
	}
	for ctx.Err() == nil {
		if client := k.client.Load(); client != nil {
			k.monitor(ctx, client, &mgr.table, yield)
		} else if !k.reconnect(ctx, &mgr.table) {
			_ = backoff.Sleep(ctx, reconnectInterval)
		}
	}
}

// monitor returns when the connection is lost or ctx is done.
func (k *Keeper) monitor(ctx context.Context, client *handover.Client, mounts *table, yield func()) {
	heartbeat := time.NewTicker(heartbeatInterval)
	defer heartbeat.Stop()
	for takeover := client.Yield(); ; {
		select {
		case <-heartbeat.C:
			for _, m := range mounts.running() {
				if r := k.registrationOf(m); r != nil {
					_ = client.Serving(r.id) // a lost connection is handled below
				}
			}
		case <-takeover:
			k.log.Info("another process requested a takeover")
			takeover = nil
			yield()
		case <-client.Gone():
			client.Close()
			k.client.Store(nil)
			k.log.Warn("keeper disconnected; mounts will not survive a restart until it returns",
				"socket", k.socket, "problem", "keeper")
			return
		case <-ctx.Done():
			return
		}
	}
}

// reconnect makes one attempt to connect and register all mounts. It reports whether it succeeded.
func (k *Keeper) reconnect(ctx context.Context, mounts *table) bool {
	client, err := handover.Dial(k.socket, k.name)
	if err != nil {
		return false
	}
	// If only the connection was lost, the keeper still holds this node's sessions.
	sessions, err := client.Acquire(ctx, false)
	defer closeSessions(sessions)
	running := mounts.running()
	for _, s := range sessions {
		if i := slices.IndexFunc(running, func(m *Mount) bool { return sameFile(m.state.File(), s.Area) }); i >= 0 {
			running[i].registration.Store(&registration{client, s.ID})
		} else if !s.Ended() {
			err = fmt.Errorf("the mount on %s belongs to another node", s.Dir)
		}
	}
	if err != nil {
		client.Close()
		k.log.Warn("cannot use keeper", "socket", k.socket, "error", err)
		return false
	}
	k.client.Store(client)
	running = mounts.running()
	for _, m := range running {
		k.register(m)
	}
	k.log.Info("keeper connected", "socket", k.socket, "mounts", len(running))
	return true
}

func sameFile(a, b *os.File) bool {
	infoA, errA := a.Stat()
	infoB, errB := b.Stat()
	return errA == nil && errB == nil && os.SameFile(infoA, infoB)
}

// A keeperMounter creates a kernel mount and deposits it with the keeper, if that is reachable.
type keeperMounter struct {
	keeper *Keeper
	mount  *Mount
}

// Mount implements fuse.Mounter.
func (km keeperMounter) Mount(dir, source, options string, flags uintptr) (*os.File, error) {
	if client := km.keeper.client.Load(); client != nil {
		m := km.mount
		id, dev, err := client.Mount(dir, source, options, flags, m.state.File(), m.Session.LogFile())
		if err == nil {
			m.registration.Store(&registration{client, id})
			return dev, nil
		}
		if !isClosed(client.Gone()) {
			return nil, err
		}
	}
	fd, err := handover.MountFUSE(dir, source, options, flags)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), "/dev/fuse"), nil
}
