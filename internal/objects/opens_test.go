package objects

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A dialect selects the fields with which a store describes an object. The zero value has ETags everywhere
// and no times.
type dialect struct {
	noListETag, noHeaderETag bool
	listTime, headerTime     bool
	noGetTime                bool
	listSkew                 time.Duration
}

func randomDialect(rng *rand.Rand) dialect {
	flip := func() bool { return rng.IntN(2) == 0 }
	d := dialect{noListETag: flip(), listTime: flip(), listSkew: time.Duration(rng.IntN(2)) * time.Second}
	d.noHeaderETag = d.noListETag && flip()
	d.headerTime = d.noHeaderETag || flip()
	d.noGetTime = !d.noHeaderETag && flip()
	return d
}

func timeOfVersion(size int64) time.Time { return time.Unix(1e8+10*size, 0).UTC() }

func (d dialect) listEntry(key string, size int64) string {
	fields := fmt.Sprintf("<Key>%s</Key><Size>%d</Size>", key, size)
	if !d.noListETag {
		fields += fmt.Sprintf(`<ETag>"v%d"</ETag>`, size)
	}
	if d.listTime {
		fields += "<LastModified>" + timeOfVersion(size).Add(d.listSkew).Format(time.RFC3339) + "</LastModified>"
	}
	return "<Contents>" + fields + "</Contents>"
}

type connectedKey struct{}

// Whatever fields the store sends, whatever is listed meanwhile, and although connections die silently, a
// reader gets a recent version of a file within seconds.
func TestRandomOpens(t *testing.T) {
	seed := *firstSeed
	if seed == 0 && *histories > 0 {
		seed = rand.Uint64N(1 << 32)
	}
	t.Logf("-seed %d", seed)
	for i := range uint64(max(*histories, 12)) {
		synctest.Test(t, func(t *testing.T) { runOpens(t, seed+i) })
	}
}

func runOpens(t *testing.T, seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 4))
	w := newWorld()
	w.dialect = randomDialect(rng)
	var lastDeath time.Time // of all connections; guarded by w.mu
	server := &http.Server{
		ConnContext: func(ctx context.Context, _ net.Conn) context.Context {
			return context.WithValue(ctx, connectedKey{}, time.Now())
		},
		Handler: http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
			w.mu.Lock()
			dead := r.Context().Value(connectedKey{}).(time.Time).Before(lastDeath)
			w.mu.Unlock()
			if dead && r.Host != "sts" {
				<-r.Context().Done()
				return
			}
			time.Sleep(50 * time.Millisecond)
			w.ServeHTTP(rw, r)
		}),
	}
	ctx, cancel := context.WithCancel(t.Context())
	var background sync.WaitGroup
	background.Go(func() { _ = server.Serve(w) })
	background.Go(func() { w.changeBucket(ctx, rand.New(rand.NewPCG(seed, 1))) })
	h := &history{T: t, seed: seed, world: w, saved: savedState{}}
	h.start()
	h.service.ExpireFile = func(_ context.Context, obj chunk.Object) error {
		h.mount.ExpireFile(obj)
		return nil
	}
	for range 15 {
		time.Sleep(randomDuration(rng) / 4)
		if rng.IntN(3) == 0 {
			w.mu.Lock()
			lastDeath = time.Now()
			w.mu.Unlock()
		}
		var readers sync.WaitGroup
		for range 1 + rng.IntN(8) {
			key := changingKeys[rng.IntN(len(changingKeys))]
			pause := time.Duration(rng.IntN(100)) * time.Millisecond
			readers.Go(func() { h.checkRead(key, pause) })
			readers.Go(func() {
				time.Sleep(2 * pause)
				dir, _, _ := strings.Cut(key, "/")
				if _, err := h.readDir(dir); err != nil {
					t.Errorf("seed %d: list %s: %v", seed, dir, err)
				}
			})
		}
		readers.Wait()
	}
	h.stop()
	cancel()
	must(t, server.Close())
	background.Wait()
	time.Sleep(modelTimeout)
}

// checkRead opens a file as the kernel does, which repeats a stale open once.
func (h *history) checkRead(key string, pause time.Duration) {
	start := time.Now()
	before := h.world.sizes()[key]
	size, err := h.read(key, pause)
	if errors.Is(err, objstore.ErrChanged) {
		size, err = h.read(key, pause)
	}
	switch took := time.Since(start); {
	case errors.Is(err, objstore.ErrChanged) && h.world.changedSince(key, before, start):
	case err != nil && !errors.Is(err, objstore.ErrNotExist), took > modelTimeout/4:
		h.Errorf("seed %d, %+v: read %s: error %v after %v", h.seed, h.world.dialect, key, err, took)
	case !h.world.had(key, size, start.Add(-modelTTL-time.Second)):
		h.Errorf("seed %d, %+v: %s has size %d, which has expired", h.seed, h.world.dialect, key, size)
	}
}

// changedSince reports whether key has had another size than the given one since from.
func (w *world) changedSince(key string, size int64, from time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, s := range w.states {
		if !s.start.Before(from) && s.sizes[key] != size {
			return true
		}
	}
	return false
}

// read looks up, opens and downloads a file. It returns 0 for one that is missing.
func (h *history) read(key string, pause time.Duration) (int64, error) {
	e, err := h.lookup(key)
	if err != nil || e.ID == 0 {
		return 0, err
	}
	time.Sleep(pause)
	obj, err := h.mount.Object(e.ID)
	if err == nil {
		err = h.mount.CheckOpen(h.Context(), e.ID, nil)
	}
	if err != nil {
		return 0, err
	}
	store, err := h.service.Origins.Open(h.Context(), modelBucket, chunk.Access{Identity: chunk.NodeIdentity})
	if err != nil {
		return 0, err
	}
	body, err := store.Get(h.Context(), key, obj.ETag, 0, obj.Size)
	if errors.Is(err, objstore.ErrChanged) {
		h.service.Overwritten(obj)
		return 0, fmt.Errorf("%w: %w", namespace.ErrStale, err)
	}
	if err != nil {
		return 0, err
	}
	defer body.Close()
	return io.Copy(io.Discard, body)
}
