package handover

import (
	"context"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// list sends all sessions without their /dev/fuse descriptors.
func (k *Keeper) list(c *conn) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.send(c, false)
}

// send sends the session count and then each session. The caller holds mu.
func (k *Keeper) send(c *conn, withDev bool) error {
	if err := c.write(message{op: opDone, n: uint32(len(k.sessions))}); err != nil {
		return err
	}
	for _, h := range k.sessions {
		m := message{op: opSession, id: h.id, texts: []string{h.dir, h.device}}
		if withDev {
			m.files = append(m.files, h.dev)
		}
		m.files = append(m.files, h.rest...)
		if err := c.write(m); err != nil {
			return err
		}
	}
	return nil
}

// acquire queues c to become the server.
func (k *Keeper) acquire(c *conn, replace bool) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.server == c || slices.Contains(k.queue, c) {
		return c.write(message{op: opFailed, texts: []string{"acquired twice"}})
	}
	k.queue = append(k.queue, c)
	if k.server != nil {
		k.Logf("%s is waiting for %s to exit", c.name, k.server.name)
		if replace {
			return k.server.write(message{op: opYield})
		}
		return nil
	}
	k.grant()
	return nil
}

// grant passes the sessions to the first waiting server. The caller holds mu.
func (k *Keeper) grant() {
	for k.server == nil && len(k.queue) > 0 {
		c := k.queue[0]
		k.queue = k.queue[1:]
		k.server = c
		for _, h := range k.sessions {
			h.serving = false
			h.heartbeats = false
			h.reported = time.Now()
		}
		if err := k.send(c, true); err != nil {
			k.Logf("cannot pass mounts to %s: %v", c.name, err)
			k.server = nil
			_ = c.f.Close() // Keeper.serve cleans up
			continue
		}
		if n := len(k.sessions); n > 0 {
			k.Logf("%s acquired %d mounts", c.name, n)
		}
	}
}

// disconnect removes a connection and, if it was the server, passes the sessions on.
func (k *Keeper) disconnect(c *conn) {
	_ = c.f.Close()
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.conns, c)
	k.queue = slices.DeleteFunc(k.queue, func(q *conn) bool { return q == c })
	if k.server != c {
		return
	}
	k.server = nil
	now := time.Now()
	for _, h := range k.sessions {
		if h.serving {
			h.serving, h.since = false, now
		}
	}
	if n := len(k.sessions); n > 0 && !k.stopping {
		k.Logf("%s disconnected; holding %d mounts", c.name, n)
	}
	k.grant()
}

// served records a heartbeat. The second one enables hang detection.
func (k *Keeper) served(c *conn, id uint64) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.server != c {
		return errNotServer
	}
	if h := k.sessions[id]; h != nil {
		h.heartbeats = h.serving
		h.serving = true
		h.reported = time.Now()
	}
	return nil
}

// drop releases a session at the server's request.
func (k *Keeper) drop(c *conn, id uint64) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.server != c {
		return errNotServer
	}
	if h := k.sessions[id]; h != nil {
		k.closeSession(h)
	}
	return nil
}

// closeSession closes a session's descriptors. The caller holds mu.
func (k *Keeper) closeSession(h *heldSession) {
	delete(k.sessions, h.id)
	for _, fd := range append([]int{h.dev}, h.rest...) {
		_ = unix.Close(fd)
	}
}

// release closes all sessions.
func (k *Keeper) release() {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, h := range k.sessions {
		k.closeSession(h)
	}
}

// watch checks the sessions periodically until ctx ends.
func (k *Keeper) watch(ctx context.Context) {
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			k.check(time.Now())
		}
	}
}

// check releases mounts that have ended and aborts those that have timed out.
func (k *Keeper) check(now time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if stopped := now.Sub(k.lastCheck) - checkInterval; !k.lastCheck.IsZero() && stopped > maxCheckDelay {
		k.extendTimeouts(stopped)
	}
	k.lastCheck = now
	for _, h := range k.sessions {
		switch {
		case h.serving && (!h.heartbeats || now.Sub(h.reported) < k.ServeTimeout):
			continue // the server drops it when it ends
		case ended(h.dev):
			k.Logf("%s was unmounted", h.dir)
			k.closeSession(h)
			continue
		case h.serving:
			k.Logf("%s sent no heartbeat for %v for the mount on %s", k.server.name,
				now.Sub(h.reported).Round(time.Second), h.dir)
			h.since = h.reported
		case k.server != nil && now.Sub(h.reported) < k.ServeTimeout,
			k.server == nil && now.Sub(h.since) < k.ReconnectTimeout:
			continue
		}
		k.Logf("aborting the mount on %s: not served for %v", h.dir, now.Sub(h.since).Round(time.Second))
		if err := abort(h.device); err != nil {
			k.Logf("%v: closing the descriptor instead", err)
		}
		k.closeSession(h)
	}
}

// extendTimeouts discounts time during which the keeper was suspended. The caller holds mu.
func (k *Keeper) extendTimeouts(stopped time.Duration) {
	k.Logf("keeper was suspended for %v; extending timeouts", stopped.Round(time.Second))
	for _, h := range k.sessions {
		h.since = h.since.Add(stopped)
		h.reported = h.reported.Add(stopped)
	}
}
