package fuse

import (
	"errors"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/objstore"
)

// With AuthTTL, every open needs a HEAD, even of a listed file.
func TestOpenRequiresAuthorization(t *testing.T) {
	o := newOrigin()
	o.put("d/f", []byte("bytes"))
	var within atomic.Int64
	m := mount(t, o, func(cfg *Config) {
		cfg.Consistency = namespace.Consistency{TTL: time.Hour}
		cfg.MetadataTimeout = time.Second
		cfg.AuthTTL = func() time.Duration { return time.Duration(within.Load()) }
	})
	names(t, m.path("d"))
	before := o.heads.Load() // excludes the directory lookup
	if got := content(t, m.path("d/f")); got != "bytes" || o.heads.Load() != before {
		t.Errorf("without AuthTTL: %q after %d HEADs", got, o.heads.Load()-before)
	}
	within.Store(int64(time.Minute))
	for want := int64(1); want <= 2; want++ { // caching them is up to Metadata
		if got := content(t, m.path("d/f")); got != "bytes" || o.heads.Load() != before+want {
			t.Errorf("%q after %d HEADs, want %d", got, o.heads.Load()-before, want)
		}
	}
	held, err := os.Open(m.path("d/f"))
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()

	o.mu.Lock()
	o.headErr = objstore.ErrPermission
	o.mu.Unlock()
	if _, err := os.Open(m.path("d/f")); !errors.Is(err, syscall.EACCES) {
		t.Errorf("open without permission: %v", err)
	}
	if info, err := os.Stat(m.path("d/f")); err != nil || info.Size() != 5 {
		t.Errorf("stat of a listed file: %v, %v", info, err)
	}
	if _, err := unix.Getxattr(m.path("d/f"), xattrCached, make([]byte, 64)); !errors.Is(err, syscall.EACCES) {
		t.Errorf("getxattr without permission: %v", err)
	}
	p := make([]byte, 5)
	if n, err := held.ReadAt(p, 0); n != 5 || err != nil {
		t.Errorf("the open handle: %d bytes, %v", n, err)
	}

	// An outage does not extend an authorization.
	o.mu.Lock()
	o.headErr, o.outage = nil, make(chan struct{})
	o.mu.Unlock()
	if _, err := os.Open(m.path("d/f")); !errors.Is(err, syscall.EIO) {
		t.Errorf("open during an outage: %v", err)
	}
	o.mu.Lock()
	close(o.outage)
	o.outage = nil
	o.mu.Unlock()
	if got := content(t, m.path("d/f")); got != "bytes" {
		t.Errorf("afterwards %q", got)
	}
}

// Authorization discovers an overwrite, even in immutable mode.
func TestAuthorizationSeesOverwrite(t *testing.T) {
	o := newOrigin()
	o.put("d/f", []byte("old"))
	m := mount(t, o, func(cfg *Config) {
		cfg.Consistency = namespace.Consistency{Mode: namespace.ModeImmutable}
		cfg.AuthTTL = func() time.Duration { return time.Minute }
	})
	if got := content(t, m.path("d/f")); got != "old" {
		t.Errorf("%q", got)
	}
	o.put("d/f", []byte("new one"))
	if got := content(t, m.path("d/f")); got != "new one" {
		t.Errorf("%q", got)
	}
}
